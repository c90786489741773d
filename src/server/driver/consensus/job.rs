//! Type-erased jobs for the executor thread and the snapshot thread. Only the driver component that
//! creates a job knows its result type.

use std::any::Any;
use std::fmt;
use std::time::Duration;

/// A unit of work for the executor thread or the snapshot thread.
pub struct Job(Box<JobFn>);

type JobFn = dyn FnOnce(Stopwatch<'_>) -> JobReport + Send;

/// A callback that returns how long the job has been running.
pub(crate) type Stopwatch<'a> = &'a mut dyn FnMut() -> Duration;

/// The type-erased result of a job.
#[derive(Debug)]
pub struct JobReport(Box<dyn Any + Send>);

impl Job {
    pub(crate) fn new<R: Any + Send>(
        work: impl FnOnce(Stopwatch<'_>) -> R + Send + 'static,
    ) -> Job {
        Job(Box::new(|stopwatch| JobReport(Box::new(work(stopwatch)))))
    }

    #[must_use]
    pub fn run(self, stopwatch: Stopwatch<'_>) -> JobReport {
        let Job(work) = self;
        work(stopwatch)
    }
}

impl JobReport {
    pub(crate) fn downcast<R: Any>(self) -> R {
        *self.0.downcast().expect("the report matches the result type of the submitted job")
    }
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Job")
    }
}
