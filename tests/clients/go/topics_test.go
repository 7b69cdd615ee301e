package clients

import (
	"context"
	"encoding/json"
	"strconv"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsaradmin/pkg/utils"
)

func adminID(id pulsar.MessageID) utils.MessageID {
	return utils.MessageID{LedgerID: id.LedgerID(), EntryID: id.EntryID(), PartitionIndex: -1}
}

func TestTopicsAreCreatedListedAndDeleted(t *testing.T) {
	ns := namespace(t)
	topics, plain, parted := admin.Topics(), topicIn(t, ns, "a b+c"), topicIn(t, ns, "p")
	ok(t, topics.Create(plain, 0))
	ok(t, topics.Create(parted, 1))
	refused(t, 409, topics.Create(parted, 1))
	ok(t, topics.Update(parted, 2))
	partitioned, all, err := topics.List(ns)
	ok(t, err)
	equal(t, partitioned, []string{parted.String()})
	equal(t, sorted(all), []string{plain.String(), parted.String() + "-partition-0", parted.String() + "-partition-1"})
	ok(t, topics.Delete(plain, false, true))
	ok(t, topics.Delete(parted, false, false))
	equal(t, must(admin.Namespaces().GetTopics(ns.String()))(t), []string{})
}

func TestTopicProperties(t *testing.T) {
	ns := namespace(t)
	for _, partitions := range []int{0, 2} {
		topics, topic := admin.Topics(), topicIn(t, ns, strconv.Itoa(partitions))
		ok(t, topics.CreateWithProperties(topic, partitions, map[string]string{"a b+c": "1", "d": "2"}))
		ok(t, topics.UpdateProperties(topic, map[string]string{"e": "ü"}))
		ok(t, topics.RemoveProperty(topic, "a b+c"))
		equal(t, must(topics.GetProperties(topic))(t), map[string]string{"d": "2", "e": "ü"})
	}
}

func TestReportsOnATerminatedTopic(t *testing.T) {
	ns := namespace(t)
	topic := topicIn(t, ns, "t")
	ok(t, admin.Subscriptions().Create(topic, "s", utils.Earliest))
	ids := publish(t, topic, 3)
	ok(t, admin.Subscriptions().SkipMessages(topic, "s", 1))
	equal(t, must(admin.Topics().Terminate(topic))(t), adminID(ids[2]))
	info := must(admin.Topics().GetInternalInfo(topic))(t)
	equal(t, info.Cursors["s"].MarkDelete, utils.PositionInfo{LedgerID: ids[0].LedgerID(), EntryID: ids[0].EntryID()})
	equal(t, info.TerminatedPosition.EntryID, ids[2].EntryID())
	var all map[string]map[string]map[string]map[string]utils.TopicStats
	ok(t, json.Unmarshal([]byte(must(admin.BrokerStats().GetTopics())(t)), &all))
	equal(t, all[ns.String()]["0x00000000_0xffffffff"]["persistent"][topic.String()].Subscriptions["s"].MsgBacklog, 2)
}

func TestSubscriptionNamesMatchThoseOfConsumers(t *testing.T) {
	topic := topicIn(t, namespace(t), "t")
	names := []string{"a b", "a%20b", "a+b", "a/b", "ü?#"}
	for _, name := range names {
		ok(t, admin.Subscriptions().Create(topic, name, utils.Earliest))
	}
	equal(t, must(admin.Subscriptions().List(topic))(t), names)
	publish(t, topic, 1)
	for _, name := range names {
		consumer := newConsumer(t, pulsar.ConsumerOptions{Topic: topic.String(), SubscriptionName: name})
		equal(t, string(receive(t, consumer).Payload()), "0")
		consumer.Close()
		ok(t, admin.Subscriptions().Delete(topic, name))
		refused(t, 404, admin.Subscriptions().Delete(topic, name))
	}
}

func TestCursorOperations(t *testing.T) {
	ns := namespace(t)
	subscriptions := admin.Subscriptions()
	for _, partitions := range []int{0, 3} {
		topic := topicIn(t, ns, strconv.Itoa(partitions))
		ok(t, admin.Topics().Create(topic, partitions))
		// The second subscription retains what the first one skips.
		ok(t, subscriptions.Create(topic, "s", utils.Earliest))
		ok(t, subscriptions.Create(topic, "idle", utils.Latest))
		ids := publish(t, topic, 6)
		leaves := func(messages int64, err error) {
			t.Helper()
			ok(t, err)
			equal(t, backlog(t, topic, "s"), messages)
		}
		leaves(0, subscriptions.ClearBacklog(topic, "s"))
		leaves(6, subscriptions.ResetCursorToTimestamp(topic, "s", 1))
		leaves(0, subscriptions.ResetCursorToMessageID(topic, "s", utils.Latest))
		leaves(6, subscriptions.ResetCursorToMessageID(topic, "s", utils.Earliest))
		leaves(6, subscriptions.ExpireMessages(topic, "s", 3600))
		if partitions == 0 {
			leaves(4, subscriptions.SkipMessages(topic, "s", 2))
			leaves(5, subscriptions.ResetCursorToMessageID(topic, "s", adminID(ids[1])))
		} else {
			refused(t, 405, subscriptions.SkipMessages(topic, "s", 2))
			leaves(6, admin.Topics().Unload(topic))
			refused(t, 412, subscriptions.ResetCursorToMessageID(topic, "s", adminID(ids[1])))
		}
		leaves(0, subscriptions.ExpireMessages(topic, "s", 0))
		equal(t, backlog(t, topic, "idle"), 6)
		ok(t, subscriptions.ExpireAllMessages(topic, 0))
		equal(t, backlog(t, topic, "idle"), 0)
		refused(t, 404, subscriptions.ClearBacklog(topic, "missing"))
		refused(t, 404, subscriptions.ResetCursorToTimestamp(topic, "missing", 1))
		ok(t, subscriptions.Delete(topic, "s"))
		equal(t, must(subscriptions.List(topic))(t), []string{"idle"})
	}
}

func TestMessagesAreFoundByPlace(t *testing.T) {
	topic := topicIn(t, namespace(t), "t")
	consumer := newConsumer(t, pulsar.ConsumerOptions{Topic: topic.String(), SubscriptionName: "s", AckWithResponse: true})
	equal(t, must(admin.Topics().GetLastMessageID(topic))(t).EntryID, -1)
	ids := publish(t, topic, 4)
	equal(t, must(admin.Topics().GetLastMessageID(topic))(t), adminID(ids[3]))
	equal(t, must(admin.Topics().GetMessageID(topic, 1))(t), adminID(ids[0]))
	refused(t, 404, failure(admin.Topics().GetMessageID(topic, time.Now().Add(time.Hour).UnixMilli())))
	found := must(admin.Subscriptions().GetMessagesByID(topic, ids[2].LedgerID(), ids[2].EntryID()))(t)
	equal(t, string(found[0].Payload), "2")
	refused(t, 404, failure(admin.Subscriptions().GetMessagesByID(topic, ids[3].LedgerID(), ids[3].EntryID()+1)))

	for n := range 4 {
		if message := receive(t, consumer); n%2 == 1 {
			ok(t, consumer.Ack(message))
		}
	}
	peeked := must(admin.Subscriptions().PeekMessages(topic, "s", 2))(t)
	equal(t, []string{string(peeked[0].Payload), string(peeked[1].Payload)}, []string{"0", "2"})
	refused(t, 404, failure(admin.Subscriptions().PeekMessages(topic, "s", 3)))
	equal(t, backlog(t, topic, "s"), 2)
	equal(t, must(admin.Subscriptions().List(topic))(t), []string{"s"})
}

func TestPeekShowsBatchesAndProperties(t *testing.T) {
	topic := topicIn(t, namespace(t), "t")
	ok(t, admin.Subscriptions().Create(topic, "s", utils.Earliest))
	var sent []string
	for _, compression := range []pulsar.CompressionType{pulsar.NoCompression, pulsar.LZ4, pulsar.ZSTD} {
		for _, size := range []int{1, 3} {
			producer := newProducer(t, pulsar.ProducerOptions{
				Topic: topic.String(), CompressionType: compression, DisableBatching: size == 1, BatchingMaxPublishDelay: time.Hour,
			})
			for range size {
				sent = append(sent, strconv.Itoa(len(sent)))
				message := &pulsar.ProducerMessage{Payload: []byte(sent[len(sent)-1]), Properties: map[string]string{"k": "ü😀\r\n"}}
				producer.SendAsync(context.Background(), message, func(pulsar.MessageID, *pulsar.ProducerMessage, error) {})
			}
			ok(t, producer.FlushWithCtx(context.Background()))
		}
	}
	var peeked []string
	for _, message := range must(admin.Subscriptions().PeekMessages(topic, "s", len(sent)))(t) {
		peeked = append(peeked, string(message.Payload))
		equal(t, message.Properties["k"], "ü😀\r\n")
		must(time.Parse(time.RFC3339, message.Properties["publish-time"]))(t)
	}
	equal(t, peeked, sent)
}
