package clients

import (
	"testing"

	"github.com/apache/pulsar-client-go/pulsar"
)

func TestClientAndSubscriptionProperties(t *testing.T) {
	topic := topicIn(t, namespace(t), "t")
	in, out := map[string]string{"role": "in"}, map[string]string{"role": "out"}
	team := map[string]string{"team": "Köln"}
	newProducer(t, pulsar.ProducerOptions{Topic: topic.String(), Properties: out})
	newConsumer(t, pulsar.ConsumerOptions{
		Topic: topic.String(), SubscriptionName: "s", Properties: in, SubscriptionProperties: team,
	})
	stats := must(admin.Topics().GetStats(topic))(t)
	equal(t, stats.Publishers[0].Metadata, out)
	equal(t, stats.Subscriptions["s"].Consumers[0].Metadata, in)
	equal(t, stats.Subscriptions["s"].SubscriptionProperties, team)
}
