// Run this twice at the same time. The second run waits until the first has released the lock.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"lockd"
)

func main() {
	config := lockd.Config{Token: os.Getenv("LOCKD_TOKEN"), CAFile: os.Getenv("LOCKD_CACERT")}
	if endpoints := os.Getenv("LOCKD_ENDPOINTS"); endpoints != "" {
		config.Endpoints = strings.Split(endpoints, ",")
	}
	client, err := lockd.Open(config)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	options := lockd.Options{TTL: 10 * time.Second, Owner: "sample"}
	err = client.Do(context.Background(), "sample", options, func(ctx context.Context, lock *lockd.Lock) error {
		fmt.Println("held, token", lock.Token)
		select {
		case <-time.After(2 * time.Second): // the work
			return nil
		case <-ctx.Done(): // the lock is lost
			return ctx.Err()
		}
	})
	if errors.Is(err, lockd.ErrLost) {
		log.Fatal("somebody else may have done the same work")
	}
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("released")
}
