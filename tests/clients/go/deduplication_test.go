package clients

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
)

// The client states only the first sequence id of a batch, and no error fails just one of its sends.
func TestBatchWithDuplicatesAndNewMessagesIsStoredWhole(t *testing.T) {
	ns := namespace(t)
	topic := topicIn(t, ns, "t")
	ok(t, admin.Namespaces().SetDeduplicationStatus(ns.String(), true))
	newConsumer(t, pulsar.ConsumerOptions{Topic: topic.String(), SubscriptionName: "s"})
	sendBatch := func(count int64) error {
		producer := must(client.CreateProducer(pulsar.ProducerOptions{
			Topic: topic.String(), Name: "p", SendTimeout: timeout, CompressionType: pulsar.LZ4,
			BatchingMaxPublishDelay: time.Hour,
		}))(t)
		defer producer.Close()
		results := make(chan error, count)
		for id := range count {
			message := &pulsar.ProducerMessage{Payload: []byte(strconv.Itoa(int(id))), SequenceID: &id}
			producer.SendAsync(context.Background(), message, func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) {
				results <- err
			})
		}
		_ = producer.Flush()
		return <-results
	}
	ok(t, sendBatch(4))
	ok(t, sendBatch(4))
	equal(t, backlog(t, topic, "s"), 4)
	ok(t, sendBatch(6))
	ok(t, sendBatch(6))
	equal(t, backlog(t, topic, "s"), 10)
}
