//! Reports how out of date the result of a stale read may be.

use std::time::Duration;

use raft_client::{AgeBound, Client, ClientError, ReadResponse};
use raft_wire::Consistency;
use serde::Serialize;

use crate::output::{self, Seconds};

/// Measures the [`Staleness`] of the reads that a client makes next.
#[derive(Clone, Copy, Debug)]
pub struct StalenessMeter(Option<AgeBound>);

impl StalenessMeter {
    /// Sends a request, unless the client's reads are never stale.
    pub fn start(client: &mut Client) -> Result<StalenessMeter, ClientError> {
        let is_stale = client.options().consistency == Consistency::Stale;
        Ok(StalenessMeter(is_stale.then(|| client.age_bound()).transpose()?))
    }

    /// Returns the staleness of a response that has just arrived, if the read was stale.
    pub fn measure<T>(self, response: &ReadResponse<T>) -> Option<Staleness> {
        Some(Staleness {
            age_seconds: response.heard_ago.map(Seconds),
            data_age_seconds: self.0?.max_age(response.read_index).map(Seconds),
        })
    }
}

/// Makes a single read, and returns its staleness too.
pub fn measured_read<T>(
    client: &mut Client,
    read: impl FnOnce(&mut Client) -> Result<ReadResponse<T>, ClientError>,
) -> Result<(ReadResponse<T>, Option<Staleness>), ClientError> {
    let meter = StalenessMeter::start(client)?;
    let response = read(client)?;
    let staleness = meter.measure(&response);
    Ok((response, staleness))
}

/// The fields that a stale read adds to the JSON output.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct Staleness {
    /// The time since the node's last contact with a leader, if it has had any since it started.
    age_seconds: Option<Seconds>,
    /// The response misses no write that was acknowledged longer ago than this.
    data_age_seconds: Option<Seconds>,
}

impl Staleness {
    /// Returns the staleness of a result that combines two responses.
    pub fn max_with(self, other: Option<Staleness>) -> Staleness {
        let Some(other) = other else { return self };
        // An unknown age may exceed any other.
        let max = |age: Option<Seconds>, other| Some(age?.max(other?));
        Staleness {
            age_seconds: max(self.age_seconds, other.age_seconds),
            data_age_seconds: max(self.data_age_seconds, other.data_age_seconds),
        }
    }

    /// Prints the staleness as a note on standard error.
    pub fn print(self) {
        output::print_note(&format!("note: stale: {}", self.describe()));
    }

    pub fn describe(self) -> String {
        match (self.data_age_seconds, self.age_seconds) {
            (Some(Seconds(age)), _) => {
                format!("the data is at most {} old", output::format_duration(round_up(age)))
            }
            (None, Some(Seconds(elapsed))) => format!(
                "the data may be of any age, although the node heard from a leader {} ago",
                output::format_duration(elapsed)
            ),
            (None, None) => {
                "the data may be of any age: the node has heard from no leader since its start"
                    .into()
            }
        }
    }
}

/// Rounds up to the precision of [`output::format_duration`], so that a bound remains true.
fn round_up(age: Duration) -> Duration {
    let unit_millis: u128 = match age.as_secs() {
        0 => 1,
        1..60 => 100,
        60..3600 => 1000,
        3600..86_400 => 60_000,
        _ => 3_600_000,
    };
    let millis = age.as_nanos().div_ceil(1_000_000).next_multiple_of(unit_millis);
    Duration::from_millis(millis.try_into().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_data_age(micros: Option<u64>) -> Staleness {
        let data_age_seconds = micros.map(Duration::from_micros).map(Seconds);
        Staleness { age_seconds: Some(Seconds(Duration::ZERO)), data_age_seconds }
    }

    #[test]
    fn note_never_understates_the_age() {
        for (micros, text) in
            [(200_001, "201 ms"), (10_010_000, "10.1 s"), (3_601_000_000, "1h 1m")]
        {
            let note = with_data_age(Some(micros)).describe();
            assert_eq!(note, format!("the data is at most {text} old"));
        }
    }

    #[test]
    fn combined_age_is_unknown_if_one_part_is() {
        let [young, old, unknown] = [Some(1), Some(2), None].map(with_data_age);
        assert_eq!(young.max_with(Some(old)), old);
        assert_eq!(old.max_with(Some(unknown)), unknown);
        assert_eq!(unknown.max_with(Some(old)), unknown);
    }
}
