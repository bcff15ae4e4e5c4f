package main

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func franzClient(options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(brokers...), kgo.DefaultProduceTopic(output))...)
	exitOnError(err)
	return client
}

// franzDefaults is idempotent, and retries without a limit.
func franzDefaults(ctx context.Context) {
	client := franzClient()
	eachRequest(func(order []byte) {
		client.Produce(ctx, kgo.SliceRecord(order), func(_ *kgo.Record, err error) { exitOnError(err) })
	})
	exitOnError(client.Flush(ctx))
}

func franzConsume(ctx context.Context, handle func(*kgo.Client, []*kgo.Record), options ...kgo.Opt) {
	client := franzClient(append(options, kgo.ConsumerGroup(group), kgo.ConsumeTopics(input))...)
	defer client.Close()
	for ctx.Err() == nil {
		fetches := client.PollFetches(ctx)
		logError(fetches.Err())
		if orders := fetches.Records(); len(orders) > 0 {
			handle(client, orders)
		}
	}
}

func franzCopy(ctx context.Context, client *kgo.Client, orders []*kgo.Record) error {
	var copies []*kgo.Record
	for _, order := range orders {
		copies = append(copies, kgo.KeySliceRecord(order.Key, order.Value))
	}
	return client.ProduceSync(ctx, copies...).FirstErr()
}

func franzRelay(ctx context.Context) {
	franzConsume(ctx, func(client *kgo.Client, orders []*kgo.Record) {
		logError(franzCopy(context.Background(), client, orders))
	})
}

func franzDeadlineRelay(ctx context.Context) {
	franzConsume(ctx, func(client *kgo.Client, orders []*kgo.Record) {
		limited, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		logError(franzCopy(limited, client, orders))
	})
}

func franzCarefulRelay(ctx context.Context) {
	franzConsume(ctx, func(client *kgo.Client, orders []*kgo.Record) {
		if retry(ctx, func() error { return franzCopy(ctx, client, orders) }) {
			client.MarkCommitRecords(orders...)
		}
	}, kgo.AutoCommitMarks())
}
