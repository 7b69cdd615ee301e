package clients

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/log"
)

// The client states only the first sequence id of a batch.
func TestBatchWithDuplicatesAndNewMessagesFails(t *testing.T) {
	ns := namespace(t)
	topic := topicIn(t, ns, "t")
	ok(t, admin.Namespaces().SetDeduplicationStatus(ns.String(), true))
	newConsumer(t, pulsar.ConsumerOptions{Topic: topic.String(), SubscriptionName: "s"})
	// A refusal makes the client close its connection, which other tests must not share.
	own := must(pulsar.NewClient(pulsar.ClientOptions{URL: *serviceURL, Logger: log.DefaultNopLogger()}))(t)
	defer own.Close()
	sendBatch := func(count int64, sendTimeout time.Duration) error {
		producer := must(own.CreateProducer(pulsar.ProducerOptions{
			Topic: topic.String(), Name: "p", SendTimeout: sendTimeout, CompressionType: pulsar.LZ4,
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
	ok(t, sendBatch(4, timeout))
	ok(t, sendBatch(4, timeout))
	if sendBatch(6, time.Second) == nil {
		t.Fatal("the batch with two new messages got a receipt")
	}
	equal(t, backlog(t, topic, "s"), 4)
}
