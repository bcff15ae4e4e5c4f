package orders

import (
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func brokerdemo(t *testing.T, arguments ...string) {
	t.Helper()
	if output, err := exec.Command("brokerdemo", arguments...).CombinedOutput(); err != nil {
		t.Fatalf("brokerdemo %v: %v\n%s", arguments, err, output)
	}
}

func TestNoOrderIsLost(t *testing.T) {
	brokerdemo(t, "reset")
	brokerdemo(t, "watch", "begin")
	client, err := kgo.NewClient(
		kgo.SeedBrokers(strings.Split(os.Getenv("KAFKA_BOOTSTRAP_SERVERS"), ",")...),
		kgo.DefaultProduceTopic("orders"),
		kgo.MetadataMinAge(100*time.Millisecond),
	)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	send := func(value string) {
		if err := client.ProduceSync(t.Context(), kgo.StringRecord(value)).FirstErr(); err != nil {
			t.Fatal(err)
		}
	}

	send("placed")
	brokerdemo(t, "kill", "leader:orders/0", "--no-wait")
	send("paid")
	brokerdemo(t, "on", "Produce#1:after:drop", "--topic", "orders")
	send("shipped")
	brokerdemo(t, "watch", "end")
}
