// Package clients tests a running server with the unmodified Go client. See ../go.sh.
package clients

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/log"
	"github.com/apache/pulsar-client-go/pulsaradmin"
	"github.com/apache/pulsar-client-go/pulsaradmin/pkg/rest"
	"github.com/apache/pulsar-client-go/pulsaradmin/pkg/utils"
)

const timeout = 30 * time.Second

var (
	serviceURL = flag.String("url", "", "the Pulsar URL")
	adminURL   = flag.String("admin", "", "the URL of the admin API")
	phase      = flag.String("phase", "", "before or after a restart")

	client pulsar.Client
	admin  pulsaradmin.Client
)

func TestMain(m *testing.M) {
	flag.Parse()
	var clientErr, adminErr error
	client, clientErr = pulsar.NewClient(pulsar.ClientOptions{URL: *serviceURL, Logger: log.DefaultNopLogger()})
	admin, adminErr = pulsaradmin.NewClient(&pulsaradmin.Config{WebServiceURL: *adminURL})
	if err := errors.Join(clientErr, adminErr); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

func ok(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// must(f())(t) returns the value of a call that has to succeed.
func must[T any](value T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		ok(t, err)
		return value
	}
}

// failure keeps only the error of a call.
func failure[T any](_ T, err error) error { return err }

func equal[T any](t *testing.T, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("got %+v, want %+v", got, want)
	}
}

func refused(t *testing.T, status int, err error) {
	t.Helper()
	var response rest.Error
	if !errors.As(err, &response) || response.Code != status {
		t.Fatalf("got %v, want status %d", err, status)
	}
}

// eventually polls until a condition holds.
func eventually(t *testing.T, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(timeout); !condition(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("timed out")
		}
	}
}

func sorted(names []string) []string { return slices.Sorted(slices.Values(names)) }

// namespace creates a namespace of the test's own, so that tests can run in parallel.
func namespace(t *testing.T) utils.NameSpaceName {
	t.Helper()
	t.Parallel()
	ok(t, admin.Namespaces().CreateNamespace("public/"+t.Name()))
	return *must(utils.GetNamespaceName("public/" + t.Name()))(t)
}

func topicIn(t *testing.T, ns utils.NameSpaceName, local string) utils.TopicName {
	return *must(utils.GetTopicName("persistent://" + ns.String() + "/" + local))(t)
}

func newProducer(t *testing.T, options pulsar.ProducerOptions) pulsar.Producer {
	t.Helper()
	producer := must(client.CreateProducer(options))(t)
	t.Cleanup(producer.Close)
	return producer
}

func newConsumer(t *testing.T, options pulsar.ConsumerOptions) pulsar.Consumer {
	t.Helper()
	consumer := must(client.Subscribe(options))(t)
	t.Cleanup(consumer.Close)
	return consumer
}

// publish sends "0", "1" and so on as single entries, to each partition in turn.
func publish(t *testing.T, topic utils.TopicName, count int) (ids []pulsar.MessageID) {
	t.Helper()
	producer := must(client.CreateProducer(pulsar.ProducerOptions{Topic: topic.String(), DisableBatching: true}))(t)
	defer producer.Close()
	for n := range count {
		message := &pulsar.ProducerMessage{Payload: []byte(strconv.Itoa(n))}
		ids = append(ids, must(producer.Send(context.Background(), message))(t))
	}
	return ids
}

func receive(t *testing.T, consumer pulsar.Consumer) pulsar.Message {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return must(consumer.Receive(ctx))(t)
}

// backlog also sums the partitions of a topic.
func backlog(t *testing.T, topic utils.TopicName, name string) int64 {
	t.Helper()
	var all map[string]utils.SubscriptionStats
	if must(admin.Topics().GetMetadata(topic))(t).Partitions > 0 {
		all = must(admin.Topics().GetPartitionedStats(topic, false))(t).Subscriptions
	} else {
		all = must(admin.Topics().GetStats(topic))(t).Subscriptions
	}
	stats, exists := all[name]
	if !exists {
		t.Fatalf("%s has no subscription %q", topic.String(), name)
	}
	return stats.MsgBacklog
}
