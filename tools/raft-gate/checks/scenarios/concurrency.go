// Uses mutexes, elections and STM at the endpoints in its arguments, until SIGINT.
// Prints a line for each success, and exits with 1 if exclusion or a sum is violated.
package main

import (
	"context"
	"fmt"
	"log"
	"math/rand"
	"os"
	"os/signal"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
	"go.etcd.io/etcd/etcdserver/api/v3rpc/rpctypes"
)

const (
	clients  = 3
	accounts = 5
	pause    = 20 * time.Millisecond
)

var ctx = context.Background()

func expect(what string, found, expected interface{}) {
	if found != expected {
		log.Fatalf("%s: expected %v, found %v", what, expected, found)
	}
}

// retry repeats a request until it succeeds.
func retry(request func() error) {
	for err := request(); err != nil; err = request() {
		log.Print(err)
		time.Sleep(pause)
	}
}

// A missing key counts as 0.
func number(text string) int64 {
	value, _ := strconv.ParseInt(text, 10, 64)
	return value
}

// A counter is a key that only the holder of a lock increments.
type counter struct {
	key            string
	holders, value atomic.Int64
}

func (c *counter) increment(client *clientv3.Client, isOwner clientv3.Cmp) {
	expect("holders of "+c.key, c.holders.Add(1), int64(1))
	defer c.holders.Add(-1)
	var stored int64
	retry(func() error {
		answer, err := client.Get(ctx, c.key)
		if err == nil && len(answer.Kvs) > 0 {
			stored = number(string(answer.Kvs[0].Value))
		}
		return err
	})
	expect(c.key, stored+1, c.value.Add(1))
	retry(func() error {
		put := clientv3.OpPut(c.key, fmt.Sprint(stored+1))
		answer, err := client.Txn(ctx).If(isOwner).Then(put).Commit()
		expect("the holder of "+c.key+" still owns it", err != nil || answer.Succeeded, true)
		return err
	})
}

var underMutex, underElection = counter{key: "count/mutex"}, counter{key: "count/election"}

// inSession gives each attempt a lease of its own, so a late request can't disturb the next one.
func inSession(work func(*concurrency.Session) error) func(*clientv3.Client) error {
	return func(client *clientv3.Client) error {
		session, err := concurrency.NewSession(client)
		if err != nil {
			return err
		}
		defer retry(func() error {
			if err := session.Close(); err != rpctypes.ErrLeaseNotFound {
				return err
			}
			return nil
		})
		return work(session)
	}
}

func lock(session *concurrency.Session) error {
	mutex := concurrency.NewMutex(session, "mutex")
	if err := mutex.Lock(ctx); err != nil {
		return err
	}
	underMutex.increment(session.Client(), mutex.IsOwner())
	return mutex.Unlock(ctx)
}

func lead(session *concurrency.Session) error {
	election, name := concurrency.NewElection(session, "election"), fmt.Sprint(session.Lease())
	if err := election.Campaign(ctx, name); err != nil {
		return err
	}
	leader, err := election.Leader(ctx)
	expect("there is a leader", err != concurrency.ErrElectionNoLeader, true)
	if err != nil {
		return err
	}
	expect("the leader", string(leader.Kvs[0].Value), name)
	isOwner := clientv3.Compare(clientv3.CreateRevision(election.Key()), "=", election.Rev())
	underElection.increment(session.Client(), isOwner)
	return election.Resign(ctx)
}

func account(index int) string {
	return fmt.Sprint("account/", index%accounts)
}

func transfer(client *clientv3.Client) error {
	from, amount := rand.Intn(accounts), 1+rand.Int63n(100)
	_, err := concurrency.NewSTM(client, func(stm concurrency.STM) error {
		stm.Put(account(from), fmt.Sprint(number(stm.Get(account(from)))-amount))
		stm.Put(account(from+1), fmt.Sprint(number(stm.Get(account(from+1)))+amount))
		return nil
	})
	return err
}

// audit reads the accounts one by one. STM reads all of them at the revision of the first.
func audit(client *clientv3.Client) error {
	_, err := concurrency.NewSTM(client, func(stm concurrency.STM) error {
		var sum int64
		for index := 0; index < accounts; index++ {
			sum += number(stm.Get(account(index)))
		}
		expect("the sum of the accounts", sum, int64(0))
		return nil
	})
	return err
}

func main() {
	interrupted, _ := signal.NotifyContext(ctx, os.Interrupt)
	kinds := map[string]func(*clientv3.Client) error{
		"mutex": inSession(lock), "election": inSession(lead), "transfer": transfer, "audit": audit,
	}
	var workers sync.WaitGroup
	for index := 0; index < clients; index++ {
		client, err := clientv3.New(clientv3.Config{Endpoints: os.Args[1:]})
		expect("the error of a new client", err, nil)
		for kind, step := range kinds {
			workers.Add(1)
			go func(kind string, step func(*clientv3.Client) error) {
				defer workers.Done()
				for interrupted.Err() == nil {
					retry(func() error { return step(client) })
					fmt.Println(kind)
					time.Sleep(pause)
				}
			}(kind, step)
		}
	}
	workers.Wait()
}
