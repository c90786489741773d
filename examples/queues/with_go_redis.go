// go-redis: `work URL` pops jobs from a list, and `produce URL` pushes the numbers of its input.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

const retryPause = 100 * time.Millisecond

var hasTimeouts = os.Getenv("WITH_TIMEOUTS") != ""

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// write appends a line to the record, as record.py does.
func write(event, job string) {
	record := must(os.OpenFile("record", os.O_APPEND|os.O_WRONLY, 0))
	defer record.Close()
	must(fmt.Fprintln(record, event, job, os.Getenv("PROGRAM")))
}

func connect(url string) *redis.Client {
	if !strings.HasPrefix(url, "sentinel:") {
		return redis.NewClient(must(redis.ParseURL(url)))
	}
	options := redis.FailoverOptions{MasterName: "mymaster"}
	for _, part := range strings.Split(strings.ReplaceAll(url, "sentinel:", "redis:"), ";") {
		parsed := must(redis.ParseURL(part))
		options.SentinelAddrs = append(options.SentinelAddrs, parsed.Addr)
		options.DB = parsed.DB
	}
	if hasTimeouts {
		// DialTimeout covers all attempts at a silent sentinel, and the search for the next one.
		options.DialTimeout = time.Minute
		options.Dialer = (&net.Dialer{Timeout: 200 * time.Millisecond}).DialContext
	}
	return redis.NewFailoverClient(&options)
}

func work(client *redis.Client) {
	var wait time.Duration
	if hasTimeouts {
		wait = 5 * time.Second
	}
	for {
		popped, err := client.BLPop(context.Background(), wait, "jobs").Result()
		if err != nil {
			log.Print(err)
			time.Sleep(retryPause)
			continue
		}
		write("ran", popped[1])
	}
}

func produce(client *redis.Client) {
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		job := input.Text()
		if err := client.RPush(context.Background(), "jobs", job).Err(); err != nil {
			log.Print(err)
			write("error", job)
			continue
		}
		write("acknowledged", job)
	}
}

func main() {
	client := connect(os.Args[2])
	if os.Args[1] == "work" {
		work(client)
	} else {
		produce(client)
	}
}
