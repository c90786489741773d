# Sidekiq: `work URL` runs a worker, and `produce URL` adds a job for each number of its input.

role, url = ARGV
require "sidekiq/cli" if role == "work"
require "sidekiq"
require "uri"

# Appends a line to the record, as record.py does.
def record(event, job)
  File.write("record", "#{event} #{job} #{ENV.fetch("PROGRAM")}\n", mode: "a")
end

def connection(url)
  return {url: url} unless url.start_with?("sentinel:")

  parts = url.split(";").map { |part| URI(part) }
  sentinels = parts.map { |part| {host: part.host, port: part.port} }
  {url: "redis://mymaster#{parts.first.path}", sentinels: sentinels}
end

class Job
  include Sidekiq::Worker

  def perform(job) = record("ran", job)
end

if role == "work"
  Sidekiq.configure_server { |config| config.redis = connection(url) }
  # The worker requires the file with the jobs, which must not run again.
  $LOADED_FEATURES << File.realpath(__FILE__)
  Sidekiq::CLI.instance.parse(["--require", File.realpath(__FILE__)])
  Sidekiq::CLI.instance.run
else
  Sidekiq.configure_client { |config| config.redis = connection(url) }
  $stdin.each_line(chomp: true) do |job|
    Job.perform_async(job)
    record("acknowledged", job)
  rescue => error
    warn error.inspect
    record("error", job)
  end
end
