// The Go services of bench.like_kafka. bench/relays/__init__.py describes their arguments and topics.
package main

import (
	"bufio"
	"context"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"
)

const (
	retryBackoff  = 500 * time.Millisecond
	shutdownGrace = 3 * time.Second
)

var (
	brokers              []string
	input, output, group string
)

var services = map[string]func(context.Context){
	"sarama_defaults":         saramaDefaults,
	"sarama_20_retries":       sarama20Retries,
	"sarama_async":            saramaAsync,
	"sarama_relay":            saramaRelay,
	"sarama_careful_relay":    saramaCarefulRelay,
	"franz_defaults":          franzDefaults,
	"franz_relay":             franzRelay,
	"franz_deadline_5s_relay": franzDeadlineRelay,
	"franz_careful_relay":     franzCarefulRelay,
	"kafka_go_defaults":       kafkaGoDefaults,
	"kafka_go_acks_all":       kafkaGoAcksAll,
	"kafka_go_relay":          kafkaGoRelay,
	"kafka_go_careful_relay":  kafkaGoCarefulRelay,
}

func main() {
	log.SetFlags(0)
	if len(os.Args) != 4 || services[os.Args[1]] == nil {
		log.Fatal("usage: services NAME BOOTSTRAP GROUP")
	}
	name := os.Args[1]
	input, output, brokers, group = name+"-in", name+"-out", strings.Split(os.Args[2], ","), os.Args[3]
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	context.AfterFunc(ctx, func() {
		time.Sleep(shutdownGrace)
		os.Exit(0)
	})
	services[name](ctx)
}

// eachRequest calls handle for each line of the standard input, one at a time.
func eachRequest(handle func(order []byte)) {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		handle([]byte(lines.Text()))
	}
}

// retry calls attempt until it succeeds. It returns false if ctx ends first.
func retry(ctx context.Context, attempt func() error) bool {
	for ctx.Err() == nil {
		err := attempt()
		if err == nil {
			return true
		}
		log.Print(err)
		time.Sleep(retryBackoff)
	}
	return false
}

func exitOnError(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func logError(err error) {
	if err != nil {
		log.Print(err)
	}
}
