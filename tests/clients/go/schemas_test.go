package clients

import (
	"context"
	"strings"
	"testing"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsaradmin/pkg/utils"
)

const (
	fieldA    = `{"name": "a", "type": "int"}`
	optionalB = `{"name": "b", "type": "string", "default": "none"}`
	requiredB = `{"name": "b", "type": "string"}`
	requiredC = `{"name": "c", "type": "string"}`
)

func record(fields ...string) string {
	return `{"type": "record", "name": "R", "fields": [` + strings.Join(fields, ", ") + `]}`
}

func avro(fields ...string) utils.PostSchemaPayload {
	return utils.PostSchemaPayload{SchemaType: "AVRO", Schema: record(fields...)}
}

func TestSchemasAreUploadedListedAndDeleted(t *testing.T) {
	name := topicIn(t, namespace(t), "t")
	schemas, topic := admin.Schemas(), name.String()
	versions := []utils.PostSchemaPayload{avro(fieldA), avro(fieldA, optionalB)}
	for version, schema := range versions {
		equal(t, must(schemas.GetVersionByPayload(topic, schema))(t), -1)
		ok(t, schemas.CreateSchemaByPayload(topic, schema))
		equal(t, must(schemas.GetVersionByPayload(topic, schema))(t), int64(version))
	}
	// The default strategy is FULL.
	refused(t, 409, schemas.CreateSchemaByPayload(topic, avro(requiredC)))
	all := must(schemas.GetAllSchemas(topic))(t)
	equal(t, len(all), len(versions))
	for version, found := range all {
		equal(t, found.Version, int64(version))
		equal(t, string(found.SchemaInfo.Schema), versions[version].Schema)
	}
	ok(t, schemas.DeleteSchema(topic))
	refused(t, 404, failure(schemas.GetSchemaInfo(topic)))
	equal(t, len(must(schemas.GetAllSchemas(topic))(t)), 0)
}

func TestSchemaStrategiesAreEnforced(t *testing.T) {
	ns := namespace(t)
	equal(t, must(admin.Namespaces().GetSchemaCompatibilityStrategy(ns))(t), utils.SchemaCompatibilityStrategyUndefined)
	ok(t, admin.Namespaces().SetSchemaCompatibilityStrategy(ns, utils.SchemaCompatibilityStrategyBackward))
	equal(t, must(admin.Namespaces().GetSchemaCompatibilityStrategy(ns))(t), utils.SchemaCompatibilityStrategyBackward)
	for kind, schema := range map[string]func(...string) pulsar.Schema{
		"AVRO": func(fields ...string) pulsar.Schema { return pulsar.NewAvroSchema(record(fields...), nil) },
		"JSON": func(fields ...string) pulsar.Schema { return pulsar.NewJSONSchema(record(fields...), nil) },
	} {
		topic := topicIn(t, ns, kind)
		ok(t, admin.Topics().Create(topic, 2))
		options := pulsar.ProducerOptions{Topic: topic.String(), Schema: schema(fieldA)}
		producer := newProducer(t, options)
		consumer := newConsumer(t, pulsar.ConsumerOptions{Topic: topic.String(), SubscriptionName: "s", Schema: schema(fieldA, optionalB)})
		must(producer.Send(context.Background(), &pulsar.ProducerMessage{Value: map[string]any{"a": 7}}))(t)
		var value struct {
			A int `json:"a" avro:"a"`
		}
		ok(t, receive(t, consumer).GetSchemaValue(&value))
		equal(t, value.A, 7)

		options.Schema = schema(fieldA, requiredC)
		if err := failure(client.CreateProducer(options)); err == nil || !strings.Contains(err.Error(), "BACKWARD") {
			t.Fatalf("an incompatible producer got %v", err)
		}
		upload := utils.PostSchemaPayload{SchemaType: kind, Schema: record(fieldA, requiredC)}
		equal(t, must(admin.Schemas().TestCompatibilityWithPostSchemaPayload(topic.String(), upload))(t).IsCompatibility, false)
		refused(t, 409, admin.Schemas().CreateSchemaByPayload(topic.String(), upload))

		ok(t, admin.Topics().SetSchemaCompatibilityStrategy(topic, utils.SchemaCompatibilityStrategyForward))
		equal(t, *must(admin.Schemas().TestCompatibilityWithPostSchemaPayload(topic.String(), upload))(t),
			utils.IsCompatibility{IsCompatibility: true, SchemaCompatibilityStrategy: utils.SchemaCompatibilityStrategyForward})
		newProducer(t, options)
		equal(t, len(must(admin.Schemas().GetAllSchemas(topic.String()))(t)), 2)
	}
}
