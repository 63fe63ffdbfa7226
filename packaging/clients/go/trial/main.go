// The conformance tests drive this program. tests/packaging/clients/programs.py describes its commands.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"strings"
	"time"

	"lockd"
)

var (
	background = context.Background()
	client     *lockd.Client
	locks      map[string]*lockd.Lock
	replaced   chan struct{} // closed when the client is replaced
	interrupt  context.CancelFunc
	lastError  error
)

func main() {
	if err := open(append(os.Args[1:], "-", "-")); err != nil {
		panic(err)
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := append(strings.Fields(lines.Text()), "0", "0")
		answer, err := run(words[0], words[1], words[2:])
		if err != nil {
			lastError = err
			answer = nameOf(err)
		}
		if answer != "" {
			fmt.Println(answer)
		}
	}
}

func open(words []string) error {
	seconds, _ := strconv.ParseFloat(words[1], 64)
	opened, err := lockd.Open(lockd.Config{Endpoints: strings.Split(words[0], ","),
		Timeout: time.Duration(seconds * float64(time.Second)),
		CAFile:  strings.TrimPrefix(words[2], "-"), Token: strings.TrimPrefix(words[3], "-")})
	if err != nil {
		return &lockd.Refused{Reason: "INVALID_ARGUMENT"}
	}
	if client != nil {
		close(replaced)
		client.Close()
	}
	client, locks, replaced = opened, map[string]*lockd.Lock{}, make(chan struct{})
	return nil
}

func run(verb, name string, rest []string) (string, error) {
	switch verb {
	case "open":
		return "opened", open(append([]string{name}, rest...))
	case "close":
		client.Close()
		return "closed", nil
	case "lock":
		return take(name, rest)
	case "release":
		return "released", locks[name].Release(background)
	case "shutdown":
		ctx, cancel := context.WithCancel(background)
		cancel()
		if err := locks[name].Release(ctx); err != nil && err != context.Canceled {
			return "", err
		}
		client.Close()
		return "closed", nil
	case "standby":
		go func(client *lockd.Client) {
			if _, err := client.Lock(background, name, lockd.Options{}); err != nil {
				fmt.Println(nameOf(err))
			} else {
				fmt.Println("started")
			}
		}(client)
		return "", nil
	case "message":
		return lastError.Error(), nil
	case "slots":
		return strings.Trim(fmt.Sprint(locks[name].Slots), "[]"), nil
	case "spin":
		for locks[name].Held() {
		}
		return "", nil
	case "block":
		return "left", block(name, rest[0])
	case "many":
		return "done", many(name, number(rest[0]))
	case "truncated":
		return "done", many(name+"\xc3", 1)
	case "wait":
		var ctx context.Context
		ctx, interrupt = context.WithCancel(background)
		go func(client *lockd.Client) {
			if _, err := client.Lock(ctx, name, lockd.Options{}); errors.Is(err, context.Canceled) {
				fmt.Println("interrupted")
			}
		}(client)
		return "", nil
	case "interrupt":
		interrupt()
		return "", nil
	}
	panic(verb)
}

func take(name string, words []string) (string, error) {
	acquire := client.Lock
	if words[1] == "0" {
		acquire = client.TryLock
	}
	ctx := background
	if seconds := number(words[1]); seconds > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Duration(seconds)*time.Second)
		defer cancel()
	}
	lock, err := acquire(ctx, name, lockd.Options{TTL: time.Duration(number(words[0])) * time.Second,
		Slots: number(words[2]), Take: number(words[3])})
	if err != nil {
		return "", err
	}
	locks[name] = lock
	go func(replaced chan struct{}) {
		<-lock.Lost()
		select {
		case <-replaced:
		default:
			fmt.Println("lost")
		}
	}(replaced)
	return fmt.Sprint("held ", lock.Token), nil
}

func block(name, way string) (err error) {
	ctx, cancel := context.WithCancel(background)
	defer cancel()
	planned, left := errors.New("planned"), make(chan struct{})
	go func() {
		defer close(left)
		defer func() { recover() }()
		err = client.Do(ctx, name, lockd.Options{TTL: time.Hour}, func(ctx context.Context, lock *lockd.Lock) error {
			switch way {
			case "error":
				return planned
			case "panic":
				panic(planned)
			case "goexit":
				runtime.Goexit()
			case "cancel":
				cancel()
			case "release":
				return lock.Release(ctx)
			case "close":
				client.Close()
				<-ctx.Done()
			}
			return nil
		})
	}()
	if <-left; err == planned {
		return nil
	}
	return err
}

func many(prefix string, count int) (err error) {
	results := make(chan error)
	for i := 0; i < count; i++ {
		go func(name string) {
			results <- client.Do(background, name, lockd.Options{}, func(context.Context, *lockd.Lock) error { return nil })
		}(fmt.Sprint(prefix, i))
	}
	for i := 0; i < count; i++ {
		if result := <-results; result != nil {
			err = result
		}
	}
	return err
}

func number(word string) int {
	value, _ := strconv.Atoi(word)
	return value
}

func nameOf(err error) string {
	if err == context.DeadlineExceeded {
		return "LockTimeout"
	}
	for name, kind := range map[string]error{"LockTimeout": lockd.ErrHeld, "LockLost": lockd.ErrLost,
		"Unavailable": lockd.ErrUnavailable, "OutcomeUnknown": lockd.ErrUnknown} {
		if errors.Is(err, kind) {
			return name
		}
	}
	if refused := (*lockd.Refused)(nil); errors.As(err, &refused) {
		return "Refused " + refused.Reason
	}
	return err.Error()
}
