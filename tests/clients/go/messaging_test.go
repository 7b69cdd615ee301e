package clients

import (
	"context"
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
)

const count, keys = 300, 20

// sendKeyed sends numbers in compressed batches, each of which has a single key.
func sendKeyed(t *testing.T, topic string, from, to int) {
	producer := newProducer(t, pulsar.ProducerOptions{
		Topic: topic, BatcherBuilderType: pulsar.KeyBasedBatchBuilder, CompressionType: pulsar.LZ4,
	})
	results := make(chan error, to-from)
	for n := from; n < to; n++ {
		message := &pulsar.ProducerMessage{Payload: []byte(strconv.Itoa(n)), Key: fmt.Sprint("key", n%keys)}
		producer.SendAsync(context.Background(), message, func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) {
			results <- err
		})
	}
	for range to - from {
		ok(t, <-results)
	}
}

// drain acks each number once, and returns the consumers that received each key.
func drain(t *testing.T, inbox chan pulsar.ConsumerMessage, from, to int, isOrdered bool) map[string]map[string]bool {
	seen, last, owners := map[int]bool{}, map[string]int{}, map[string]map[string]bool{}
	for range to - from {
		select {
		case message := <-inbox:
			n, key := must(strconv.Atoi(string(message.Payload())))(t), message.Key()
			if seen[n] || n < from || n >= to || (isOrdered && n < last[key]) {
				t.Fatalf("message %d is repeated or out of order", n)
			}
			if owners[key] == nil {
				owners[key] = map[string]bool{}
			}
			seen[n], last[key], owners[key][message.Consumer.Name()] = true, n, true
			ok(t, message.Consumer.Ack(message.Message))
		case <-time.After(timeout):
			t.Fatalf("received %d of %d messages", len(seen), to-from)
		}
	}
	return owners
}

func TestSubscriptionTypes(t *testing.T) {
	ns := namespace(t)
	for name, kind := range map[string]pulsar.SubscriptionType{
		"Exclusive": pulsar.Exclusive, "Failover": pulsar.Failover, "Shared": pulsar.Shared, "KeyShared": pulsar.KeyShared,
	} {
		for _, partitions := range []int{0, 3} {
			t.Run(fmt.Sprint(name, partitions), func(t *testing.T) {
				t.Parallel()
				topic := topicIn(t, ns, fmt.Sprint(name, partitions))
				ok(t, admin.Topics().Create(topic, partitions))
				// With short queues, one consumer cannot take everything.
				inbox := make(chan pulsar.ConsumerMessage)
				options := pulsar.ConsumerOptions{
					Topic: topic.String(), SubscriptionName: "s", Type: kind, Name: "a",
					MessageChannel: inbox, ReceiverQueueSize: 5, AckWithResponse: true,
				}
				remaining := newConsumer(t, options)
				options.Name = "b"
				second, err := client.Subscribe(options)
				equal(t, err != nil, kind == pulsar.Exclusive)
				if kind == pulsar.Failover && partitions > 0 {
					// The second consumer takes over the odd partition after a delay, and its keys with it.
					odd := must(topic.GetPartition(1))(t)
					eventually(t, func() bool {
						return must(admin.Topics().GetStats(*odd))(t).Subscriptions["s"].ActiveConsumerName == "b"
					})
				}

				sendKeyed(t, topic.String(), 0, count)
				active := map[string]bool{}
				for key, owners := range drain(t, inbox, 0, count, kind != pulsar.Shared) {
					if kind != pulsar.Shared && len(owners) != 1 {
						t.Fatalf("%s went to %v", key, owners)
					}
					for owner := range owners {
						active[owner] = true
					}
				}
				if kind == pulsar.Shared || kind == pulsar.KeyShared {
					equal(t, len(active), 2)
				} else if partitions == 0 {
					equal(t, len(active), 1)
				}
				equal(t, backlog(t, topic, "s"), 0)

				if second != nil {
					remaining.Close()
					remaining = second
				}
				sendKeyed(t, topic.String(), count, 2*count)
				drain(t, inbox, count, 2*count, kind != pulsar.Shared)
				ok(t, remaining.Unsubscribe())
				remaining.Close()
				equal(t, len(must(admin.Subscriptions().List(topic))(t)), 0)
			})
		}
	}
}

func TestNackedMessagesReachTheDeadLetterTopic(t *testing.T) {
	ns := namespace(t)
	topic, dead := topicIn(t, ns, "t"), topicIn(t, ns, "dead")
	letters := newConsumer(t, pulsar.ConsumerOptions{Topic: dead.String(), SubscriptionName: "s"})
	consumer := newConsumer(t, pulsar.ConsumerOptions{
		Topic: topic.String(), SubscriptionName: "s", Type: pulsar.Shared, NackRedeliveryDelay: 10 * time.Millisecond,
		DLQ: &pulsar.DLQPolicy{MaxDeliveries: 2, DeadLetterTopic: dead.String()},
	})
	publish(t, topic, 1)
	for attempt := range uint32(2) {
		message := receive(t, consumer)
		equal(t, message.RedeliveryCount(), attempt)
		consumer.Nack(message)
	}
	equal(t, string(receive(t, letters).Payload()), "0")
}

func TestReaderStartsAtAnID(t *testing.T) {
	topic := topicIn(t, namespace(t), "t")
	ids := publish(t, topic, 5)
	reader := must(client.CreateReader(pulsar.ReaderOptions{Topic: topic.String(), StartMessageID: ids[2]}))(t)
	defer reader.Close()
	var payloads []string
	for reader.HasNext() {
		payloads = append(payloads, string(must(reader.Next(context.Background()))(t).Payload()))
	}
	equal(t, payloads, []string{"3", "4"})
}

func TestClientsFollowAnUnload(t *testing.T) {
	ns := namespace(t)
	topic := topicIn(t, ns, "t")
	ok(t, admin.Topics().Create(topic, 2))
	consumer := newConsumer(t, pulsar.ConsumerOptions{Topic: topic.String(), SubscriptionName: "s", AckWithResponse: true})
	producer := newProducer(t, pulsar.ProducerOptions{Topic: topic.String(), DisableBatching: true})
	for n, unload := range []func() error{
		func() error { return admin.Topics().Unload(topic) },
		func() error { return admin.Namespaces().Unload(ns.String()) },
	} {
		ok(t, unload())
		for partition := range 2 {
			payload := fmt.Sprint(n, partition)
			must(producer.Send(context.Background(), &pulsar.ProducerMessage{Payload: []byte(payload)}))(t)
			message := receive(t, consumer)
			equal(t, string(message.Payload()), payload)
			ok(t, consumer.Ack(message))
		}
	}
}
