package main

import (
	"context"
	"time"

	"github.com/segmentio/kafka-go"
)

// kafkaGoWriter returns a writer with the default of acks=0. With the default BatchTimeout too, each synchronous write
// would take a second, and no service could keep up with its orders.
func kafkaGoWriter() *kafka.Writer {
	return &kafka.Writer{Addr: kafka.TCP(brokers...), Topic: output, BatchTimeout: time.Millisecond}
}

func kafkaGoSource(ctx context.Context, writer *kafka.Writer) {
	eachRequest(func(order []byte) { exitOnError(writer.WriteMessages(ctx, kafka.Message{Value: order})) })
}

func kafkaGoDefaults(ctx context.Context) {
	kafkaGoSource(ctx, kafkaGoWriter())
}

func kafkaGoAcksAll(ctx context.Context) {
	writer := kafkaGoWriter()
	writer.RequiredAcks = kafka.RequireAll
	kafkaGoSource(ctx, writer)
}

func kafkaGoRelay(ctx context.Context) {
	writer := kafkaGoWriter()
	reader := kafka.NewReader(kafka.ReaderConfig{Brokers: brokers, GroupID: group, Topic: input})
	defer reader.Close()
	for ctx.Err() == nil {
		order, err := reader.ReadMessage(ctx) // this commits the offset
		if err == nil {
			err = writer.WriteMessages(context.Background(), kafka.Message{Key: order.Key, Value: order.Value})
		}
		logError(err)
	}
}

func kafkaGoCarefulRelay(ctx context.Context) {
	writer := kafkaGoWriter()
	writer.RequiredAcks = kafka.RequireAll
	config := kafka.ReaderConfig{Brokers: brokers, GroupID: group, Topic: input, CommitInterval: time.Second}
	reader := kafka.NewReader(config)
	defer reader.Close()
	for ctx.Err() == nil {
		order, err := reader.FetchMessage(ctx)
		write := func() error { return writer.WriteMessages(ctx, kafka.Message{Key: order.Key, Value: order.Value}) }
		if err == nil && retry(ctx, write) {
			err = reader.CommitMessages(ctx, order)
		}
		logError(err)
	}
}
