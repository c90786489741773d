# Adds empty jobs to Sidekiq and works on them: sidekiq.rb PORT CONCURRENCY BACKLOG WARM_UP SECONDS
# It reports as measurement.py expects, and fails unless each job ran exactly once.

require "json"
require "sidekiq/cli"

PORT, CONCURRENCY, BACKLOG, WARM_UP_JOBS, SECONDS = ARGV.map { |word| Integer(word) }
TIMEOUT_SECONDS = 120
CHECK_SECONDS = 0.01
# One for each producer and each worker, and five for Sidekiq's own threads.
CONNECTIONS = 2 * CONCURRENCY + 5

# Has an item for each job that hasn't run yet.
PENDING = SizedQueue.new(BACKLOG)
# The ids of the jobs.
ADDED = []
RAN = []

class EmptyJob
  include Sidekiq::Worker

  def perform
    RAN << jid
    PENDING.pop
  end
end

def now
  Process.clock_gettime(Process::CLOCK_MONOTONIC)
end

def fail_with(error)
  warn error
  exit!(1)
end

def wait_for(what)
  deadline = now + TIMEOUT_SECONDS
  until yield
    fail_with "timed out waiting for #{what}" if now > deadline
    sleep CHECK_SECONDS
  end
end

def produce
  loop do
    PENDING << :job
    ADDED << EmptyJob.perform_async
  rescue ClosedQueueError
    break
  end
end

def measure
  wait_for("the warm-up") { RAN.size >= WARM_UP_JOBS }
  puts "measuring"
  before = RAN.size
  start = now
  sleep SECONDS
  ops = RAN.size - before
  puts JSON.generate(ops: ops, ops_per_second: ops / (now - start))
end

def drain(producers)
  PENDING.close
  producers.each(&:join)
  wait_for("the last jobs") { PENDING.empty? }
  fail_with "jobs were lost or ran twice" unless RAN.sort == ADDED.sort
end

def run_load
  producers = Array.new(CONCURRENCY) { Thread.new { produce } }
  measure
  # The producers' threads must exist until their processor time is read.
  $stdin.read
  drain(producers)
  # Sidekiq's own shutdown would wait seconds for its blocked workers.
  exit!(0)
end

$stdout.sync = true
Thread.abort_on_exception = true
# Otherwise redis-rb 4.8 warns at each job of Sidekiq 6.4.
Redis.silence_deprecations = true
cli = Sidekiq::CLI.instance
cli.parse(["--concurrency", CONCURRENCY.to_s, "--require", __FILE__])
Sidekiq.configure_server do |config|
  config.logger = Sidekiq::Logger.new($stderr, level: :warn)
  config.redis = { url: "redis://127.0.0.1:#{PORT}", size: CONNECTIONS }
  config.error_handlers << ->(error, _context) { fail_with error }
  config.on(:startup) { Thread.new { run_load } }
end
cli.run(boot_app: false)
