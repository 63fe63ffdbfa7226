// This is the caller of bench/go_client.py. Its argument is a node's address. Each line of its input has a number of
// goroutines and a number of seconds. For that long, the goroutines take and release locks with new names through one
// client. The program then prints the pairs of calls per second.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"lockd"
)

func main() {
	client, err := lockd.Open(lockd.Config{Endpoints: os.Args[1:], Timeout: time.Minute})
	check(err)
	defer client.Close()
	var total atomic.Int64
	pair := func() {
		name := fmt.Sprintf("bench/%d/%012d", os.Getpid(), total.Add(1))
		lock, err := client.TryLock(context.Background(), name, lockd.Options{})
		check(err)
		check(lock.Release(context.Background()))
	}
	for {
		var goroutines int
		var seconds float64
		if _, err := fmt.Scan(&goroutines, &seconds); err != nil {
			return
		}
		before, began := total.Load(), time.Now()
		var running sync.WaitGroup
		for i := 0; i < goroutines; i++ {
			running.Add(1)
			go func() {
				defer running.Done()
				for pair(); time.Since(began).Seconds() < seconds; {
					pair()
				}
			}()
		}
		running.Wait()
		fmt.Println(float64(total.Load()-before) / time.Since(began).Seconds())
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
