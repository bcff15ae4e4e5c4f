package main

import (
	"context"

	"github.com/IBM/sarama"
)

func saramaProducer(config *sarama.Config) sarama.SyncProducer {
	config.Producer.Return.Successes = true // a SyncProducer requires this
	producer, err := sarama.NewSyncProducer(brokers, config)
	exitOnError(err)
	return producer
}

func saramaSend(producer sarama.SyncProducer, key, value []byte) error {
	message := &sarama.ProducerMessage{Topic: output, Value: sarama.ByteEncoder(value)}
	if key != nil {
		message.Key = sarama.ByteEncoder(key)
	}
	_, _, err := producer.SendMessage(message)
	return err
}

func saramaSource(config *sarama.Config) {
	producer := saramaProducer(config)
	eachRequest(func(order []byte) { exitOnError(saramaSend(producer, nil, order)) })
}

// saramaDefaults has acks=1, and three retries that are 100 ms apart.
func saramaDefaults(context.Context) {
	saramaSource(sarama.NewConfig())
}

// sarama20Retries would outlast a failover if a broker delayed each retry by half a second.
func sarama20Retries(context.Context) {
	config := sarama.NewConfig()
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Retry.Max = 20
	saramaSource(config)
}

func saramaAsync(context.Context) {
	producer, err := sarama.NewAsyncProducer(brokers, nil)
	exitOnError(err)
	defer producer.Close()
	go func() {
		for err := range producer.Errors() {
			logError(err)
		}
	}()
	eachRequest(func(order []byte) {
		producer.Input() <- &sarama.ProducerMessage{Topic: output, Value: sarama.ByteEncoder(order)}
	})
}

// A saramaHandler processes one message, and returns whether its offset may be committed.
type saramaHandler func(context.Context, *sarama.ConsumerMessage) bool

func (saramaHandler) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (saramaHandler) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (handle saramaHandler) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for message := range claim.Messages() {
		if !handle(session.Context(), message) {
			break
		}
		session.MarkMessage(message, "")
	}
	return nil
}

func saramaConsume(ctx context.Context, handler saramaHandler) {
	config := sarama.NewConfig()
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	consumer, err := sarama.NewConsumerGroup(brokers, group, config)
	exitOnError(err)
	defer consumer.Close()
	for ctx.Err() == nil { // Consume returns at each rebalance
		retry(ctx, func() error { return consumer.Consume(ctx, []string{input}, handler) })
	}
}

func saramaRelay(ctx context.Context) {
	producer := saramaProducer(sarama.NewConfig())
	saramaConsume(ctx, func(_ context.Context, order *sarama.ConsumerMessage) bool {
		logError(saramaSend(producer, order.Key, order.Value))
		return true
	})
}

func saramaCarefulRelay(ctx context.Context) {
	config := sarama.NewConfig()
	config.Producer.RequiredAcks = sarama.WaitForAll
	producer := saramaProducer(config)
	saramaConsume(ctx, func(session context.Context, order *sarama.ConsumerMessage) bool {
		return retry(session, func() error { return saramaSend(producer, order.Key, order.Value) })
	})
}
