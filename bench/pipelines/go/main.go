// Bills orders with sarama's default settings. It marks an order only after its invoice has been acknowledged.
package main

import (
	"context"
	"log"
	"os"
	"strings"

	"github.com/IBM/sarama"
)

type billing struct{ invoices sarama.SyncProducer }

func (billing) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (billing) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (b billing) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for order := range claim.Messages() {
		text := sarama.StringEncoder("invoice for " + string(order.Value))
		must(b.send(&sarama.ProducerMessage{Topic: "invoices", Value: text}))
		session.MarkMessage(order, "")
	}
	return nil
}

func (b billing) send(invoice *sarama.ProducerMessage) error {
	_, _, err := b.invoices.SendMessage(invoice)
	return err
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	brokers := strings.Split(os.Getenv("KAFKA_BOOTSTRAP_SERVERS"), ",")
	config := sarama.NewConfig()
	config.Producer.Return.Successes = true
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	invoices, err := sarama.NewSyncProducer(brokers, config)
	must(err)
	group, err := sarama.NewConsumerGroup(brokers, "billing", config)
	must(err)
	for {
		must(group.Consume(context.Background(), []string{"orders"}, billing{invoices}))
	}
}
