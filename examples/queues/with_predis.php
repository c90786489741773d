<?php
// Predis: `work URL` pops jobs from a list, and `produce URL` pushes the numbers of its input.

require "Predis/Autoloader.php";
Predis\Autoloader::register();

const RETRY_MICROSECONDS = 100_000;

function connect(string $url): Predis\Client
{
    if (!str_starts_with($url, "sentinel:")) {
        return new Predis\Client($url);
    }
    $parts = array_map("parse_url", explode(";", $url));
    $sentinels = array_map(fn ($part) => "tcp://{$part['host']}:{$part['port']}", $parts);
    $parameters = ["database" => (int) substr($parts[0]["path"], 1)];
    $options = ["replication" => "sentinel", "service" => "mymaster", "parameters" => $parameters];
    return new Predis\Client($sentinels, $options);
}

function record(string $event, int $job): void
{
    file_put_contents("record", "$event $job " . getenv("PROGRAM") . "\n", FILE_APPEND);
}

/** Returns null after an error. Then the next call has a new client, like the next request of a web server. */
function call(string $url, string $command, array $arguments): mixed
{
    static $client = null;
    $client ??= connect($url);
    try {
        return $client->$command(...$arguments);
    } catch (Predis\PredisException $error) {
        error_log($error->getMessage());
        $client = null;
        usleep(RETRY_MICROSECONDS);
        return null;
    }
}

[, $role, $url] = $argv;
while ($role === "work") {
    $popped = call($url, "blpop", ["jobs", 0]);
    if ($popped) {
        record("ran", (int) $popped[1]);
    }
}
while (($line = fgets(STDIN)) !== false) {
    $length = call($url, "rpush", ["jobs", (int) $line]);
    record($length ? "acknowledged" : "error", (int) $line);
}
