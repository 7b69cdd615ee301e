package clients

import (
	"context"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsaradmin/pkg/utils"
)

// sendPairs sends messages of the form key=value, as one batch for each partition.
func sendPairs(t *testing.T, topic utils.TopicName, messages ...string) {
	t.Helper()
	producer := must(client.CreateProducer(pulsar.ProducerOptions{
		Topic: topic.String(), BatchingMaxPublishDelay: time.Hour, CompressionType: pulsar.LZ4,
	}))(t)
	defer producer.Close()
	results := make(chan error, len(messages))
	for _, message := range messages {
		key, value, _ := strings.Cut(message, "=")
		producer.SendAsync(context.Background(), &pulsar.ProducerMessage{Key: key, Payload: []byte(value)},
			func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) { results <- err })
	}
	ok(t, producer.FlushWithCtx(context.Background()))
	for range messages {
		ok(t, <-results)
	}
}

func awaitCompaction(t *testing.T, topic utils.TopicName) {
	t.Helper()
	// After a slow check of the thresholds, as on a busy host, the server pauses for up to a minute.
	for deadline := time.Now().Add(time.Minute + timeout); ; time.Sleep(10 * time.Millisecond) {
		status := must(admin.Topics().CompactStatus(topic))(t)
		if status.Status == utils.SUCCESS {
			return
		}
		if status.Status == utils.ERROR || time.Now().After(deadline) {
			t.Fatalf("the compaction has status %+v", status)
		}
	}
}

func compact(t *testing.T, topic utils.TopicName) {
	t.Helper()
	ok(t, admin.Topics().Compact(topic))
	awaitCompaction(t, topic)
}

func compactedView(t *testing.T, topic utils.TopicName) (messages []string) {
	t.Helper()
	reader := must(client.CreateReader(pulsar.ReaderOptions{
		Topic: topic.String(), StartMessageID: pulsar.EarliestMessageID(), ReadCompacted: true,
	}))(t)
	defer reader.Close()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	for reader.HasNext() {
		message := must(reader.Next(ctx))(t)
		messages = append(messages, message.Key()+"="+string(message.Payload()))
	}
	return messages
}

func TestCompactedReader(t *testing.T) {
	topic := topicIn(t, namespace(t), "t")
	sendPairs(t, topic, "a=1", "b=1", "a=2", "c=1", "c=")
	equal(t, must(admin.Topics().CompactStatus(topic))(t).Status, utils.NOTRUN)
	compact(t, topic)
	equal(t, compactedView(t, topic), []string{"b=1", "a=2"})
	sendPairs(t, topic, "a=")
	compact(t, topic)
	equal(t, compactedView(t, topic), []string{"b=1"})
	sendPairs(t, topic, "b=")
	compact(t, topic)
	equal(t, compactedView(t, topic), nil)
}

func TestCompactedConsumer(t *testing.T) {
	topic := topicIn(t, namespace(t), "t")
	sendPairs(t, topic, "a=1", "b=1", "a=2", "c=1", "c=")
	compact(t, topic)
	consumer := newConsumer(t, pulsar.ConsumerOptions{
		Topic: topic.String(), SubscriptionName: "s", SubscriptionInitialPosition: pulsar.SubscriptionPositionEarliest,
		ReadCompacted: true, EnableBatchIndexAcknowledgment: true, AckWithResponse: true,
	})
	for _, key := range []string{"b", "a"} {
		message := receive(t, consumer)
		equal(t, message.Key(), key)
		ok(t, consumer.Ack(message))
	}
	equal(t, backlog(t, topic, "s"), 0)
}

func TestTableView(t *testing.T) {
	topic := topicIn(t, namespace(t), "t")
	ok(t, admin.Topics().Create(topic, 3))
	sendPairs(t, topic, "a=1", "b=1", "c=1", "d=1", "e=1", "a=2", "c=", "d=")
	sendPairs(t, topic, "e=")
	compact(t, topic)
	table := must(client.CreateTableView(pulsar.TableViewOptions{
		Topic: topic.String(), Schema: pulsar.NewBytesSchema(nil), SchemaValueType: reflect.TypeOf([]byte{}),
	}))(t)
	defer table.Close()
	equal(t, table.Entries(), map[string]any{"a": []byte("2"), "b": []byte("1")})
}

func TestCompactionThreshold(t *testing.T) {
	ns := namespace(t)
	topic := topicIn(t, ns, "t")
	ok(t, admin.Namespaces().SetCompactionThreshold(ns, 1<<30))
	equal(t, must(admin.Namespaces().GetCompactionThreshold(ns))(t), 1<<30)
	equal(t, *must(admin.Namespaces().GetPolicies(ns.String()))(t).CompactionThreshold, 1<<30)
	sendPairs(t, topic, "a=1", "a=2")
	ok(t, admin.Topics().SetCompactionThreshold(topic, 1))
	equal(t, must(admin.Topics().GetCompactionThreshold(topic, false))(t), 1)
	awaitCompaction(t, topic)
	equal(t, compactedView(t, topic), []string{"a=2"})
	ok(t, admin.Topics().RemoveCompactionThreshold(topic))
	equal(t, must(admin.Topics().GetCompactionThreshold(topic, true))(t), 1<<30)
}

func TestCompactionRestart(t *testing.T) {
	topic := *must(utils.GetTopicName("compacted"))(t)
	switch *phase {
	case "before":
		sendPairs(t, topic, "a=1", "b=1", "a=2", "b=")
		compact(t, topic)
	case "after":
		equal(t, compactedView(t, topic), []string{"a=2"})
	}
}
