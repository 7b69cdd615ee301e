// The C++ classes, with exceptions.
#include <cassert>
#include <cstring>
#include <filesystem>
#include <sched.h>
#include <type_traits>

#include <pelton.hpp>

using namespace std::literals;

static_assert(!std::is_copy_constructible_v<pelton::Message> &&
              !std::is_copy_constructible_v<pelton::Engine>);
static_assert(std::is_nothrow_move_assignable_v<pelton::Message>);
static_assert(pelton::forever.ns() == PELTON_FOREVER && pelton::Duration(-1s).ns() == 0);
static_assert(pelton::Duration(std::chrono::hours::max()).ns() == PELTON_FOREVER);
static_assert(pelton::Duration(1.5ms).ns() == 1500000);

namespace {

bool has(const std::string &text, const char *part) { return text.find(part) != std::string::npos; }

template <class Call> bool throws(pelton::Status status, const char *cause, Call call) {
    try {
        (void)call();
    } catch (const pelton::Error &error) {
        return error.status() == status && has(error.what(), cause);
    }
    return false;
}

std::string consume(pelton::Consumer &consumer) {
    auto message = consumer.recv();
    std::string payload(message.payload());
    message.ack();
    return payload;
}

void a_message_is_settled_once(const pelton::Topic &topic) {
    auto consumer = topic.subscribe("s", {.kind = pelton::Kind::Shared,
                                          .initial = "earliest",
                                          .window = 10,
                                          .ack_timeout = 1h,
                                          .redelivery_backoff = {{1ms, 2ms}},
                                          .keep_newest = 100});
    assert(!consumer.recv(pelton::no_wait));
    const char *properties[] = {"size", "large", nullptr};
    auto producer = topic.producer({.name = "till", .queue = 8});
    producer.send("a\0b"sv, {.key = "k", .id = "1", .properties = properties, .event_time_ms = 7});
    auto again = producer.send("x", {.id = "1"});
    assert(again.wait(1h) && again.is_duplicate());

    // The destructor and an assignment nack too.
    assert(consumer.recv().payload() == "a\0b"sv);
    auto first = consumer.recv();
    first = pelton::Message();
    consumer.recv().nack();
    consumer.recv().nack_after(1ms);
    consumer.recv().postpone(1ms);
    first = consumer.recv();
    auto message = std::move(first);
    assert(message.info().redelivery_count == 4 && message.info().event_time_ms == 7);
    assert(message.key() == "k" && message.property("size") == "large" && !message.property("x"));
    assert(!message.reply("x") && message.missed() == 0);
    message.reject();
    assert(!message && throws(PELTON_INVALID, "already settled", [&] { message.ack(); }));
    topic.terminate();
    assert(throws(PELTON_END, "terminated", [&] { return consumer.recv(); }));
}

void each_kind_of_send_arrives(const pelton::Topic &topic) {
    auto consumer = topic.subscribe("s");
    auto producer = topic.producer();
    auto notifier = pelton::Notifier::open();
    const auto fail = [](void *) -> std::size_t { throw pelton::Error(PELTON_IO, "mine"); };
    assert(throws(PELTON_IO, "mine", [&] { producer.send_in_place(8, fail); }));
    auto receipt = producer.send_in_place(8, [](void *data) {
        std::memset(data, 'c', 2);
        return 2U;
    });
    const pelton::BatchItem item{"batch", 5, nullptr};
    producer.send_batch(&item, 1);
    assert(producer.flush() && producer.poll_flush(notifier) && producer.poll_ready(notifier));
    assert(receipt.poll(notifier) && !producer.last_sequence());
    assert(consume(consumer) == "cc");
    assert(consume(consumer) == "batch");

    auto reply = producer.send_request("price", 1h);
    assert(!reply.wait(1ms) && !reply.poll(notifier));
    auto request = consumer.recv();
    assert(request.reply("3") && reply.wait() && reply.payload() == "3");
    request.ack();
}

// A caller that passes on the time that it has left can arrive at zero or less.
void a_deadline_that_has_passed_is_still_a_deadline(const pelton::Topic &topic) {
    auto consumer =
        topic.subscribe("s", {.kind = pelton::Kind::Shared, .more = {{"manual_permits", "true"}}});
    auto producer = topic.producer();
    producer.send("zero", {.deadline_after = 0s});
    producer.send("negative", {.deadline_after = -1s});
    producer.send("in time", {.deadline_after = 1h}).wait();
    // Without permits nothing is dispatched, so this only lets the clock pass the first two.
    assert(!consumer.recv(5ms));
    consumer.grant(1);
    assert(consume(consumer) == "in time");
}

void a_late_subscriber_gets_the_latest_value(const pelton::Engine &engine) {
    auto topic = engine.topic("prices", {.compaction = true});
    topic.producer().send("10", {.key = "ACME"}).wait();
    topic.producer().send("11", {.key = "ACME"}).wait();
    auto late = topic.subscribe("screen", {.more = {{"read_compacted", "true"}}});
    assert(consume(late) == "11");
}

void topics_are_managed(const pelton::Engine &engine) {
    auto topic = engine.topic("managed");
    topic.update_policy(R"({"messageTTL": 900})");
    topic.create_subscription("audit", "latest");
    assert(has(topic.policy(), ":900") && has(topic.subscriptions(), "audit"));
    assert(has(engine.explain(), "audit") && has(engine.metrics(), "audit"));
    const auto job = topic.producer().send("a").wait();
    assert(topic.cancel("audit", job) == pelton::Cancellation::Cancelled);
    assert(topic.cancel("audit", job) == pelton::Cancellation::NotInBacklog);
    assert(throws(PELTON_NOT_FOUND, "adit", [&] { topic.cancel("adit", job); }));
    topic.producer().send("b").wait();
    const auto position = topic.producer().send("c").wait();
    auto consumer = topic.subscribe("audit", {.more = {{"manual_permits", "true"}}});
    consumer.seek(pelton::to_string(position));
    consumer.grant(1);
    assert(consume(consumer) == "c");
    consumer.reset();
    assert(throws(PELTON_INVALID, "`consumer` is null", [&] { consumer.flush_acks(); }));
    topic.unsubscribe("audit");

    assert(throws(PELTON_INVALID, "null character", [&] { engine.topic("a\0b"s); }));
    assert(throws(PELTON_INVALID, "null character", [&] { engine.delete_topic("managed\0b"s); }));
    engine.delete_topic("managed");
    assert(!has(engine.topics(), "managed"));
}

void a_keyed_pool_keeps_the_order_across_a_retry(const pelton::Topic &topic) {
    auto pool = topic.pool("workers", {.kind = pelton::Kind::KeyShared});
    auto other = pool.clone();
    auto producer = topic.producer();
    producer.send("create", {.key = "order"}).wait();
    producer.send("pay", {.key = "order"}).wait();
    auto first = pool.recv();
    assert(!other.recv(1ms));
    first.nack();
    for (const auto *expected : {"create", "pay"}) {
        auto job = other.recv();
        assert(job.payload() == expected);
        job.ack();
    }
    pool.stop();
    assert(throws(PELTON_CLOSED, "", [&] { return other.recv(); }));
}

void a_key_is_steered(const pelton::Topic &topic) {
    auto pool = topic.pool(
        "w", {.kind = pelton::Kind::KeyShared, .more = {{"redelivery_backoff", "1h,1h"}}});
    topic.set_key_paused("w", "a", pelton::forever);
    topic.set_key_rate("w", "a", "1/1h");
    topic.set_key_concurrency("w", "a", 2);
    const auto position = topic.sender().store("job", {.key = "a"});
    assert(!pool.recv(1ms) && has(topic.peek("w", 9, "a"), "job"));
    assert(!has(topic.peek("w", 9, "b"), "job"));
    topic.set_key_paused("w", "a", pelton::no_wait);
    pool.recv().nack();
    assert(topic.retry_now("w", "b") == 0 && topic.retry_now("w") == 1 && !pool.recv(1ms));
    topic.set_key_rate("w", "a", {});
    pool.recv().nack();
    topic.set_paused("w", 1ms);
    assert(topic.retry_now_at("w", position) == 1);
    pool.recv().ack();
}

void dead_letters_are_steered(const pelton::Topic &topic) {
    auto pool = topic.pool("w");
    for (const char *key : {"a", "b", "c"}) {
        topic.sender().store(std::string("job ") + key, {.key = key});
        pool.recv().reject();
    }
    assert(has(topic.peek_dead_letters("w", 9, "b"), "job b"));
    assert(!has(topic.peek_dead_letters("w", 1), "job b"));
    assert(has(topic.peek_dead_letters("w", 9, {}, "0:0:0@1"), R"("messages":[])"));
    assert(throws(PELTON_INVALID, "either",
                  [&] { return topic.discard_dead_letters("w", "a", pelton::Position{}); }));
    assert(topic.return_dead_letters("w", "b") == 1 && topic.discard_dead_letters("w") == 2);
    // The time is ahead of the returned job, which a seek would drop.
    topic.rewind("w", "since:9000000000000");
    assert(has(topic.peek("w", 9), "job b"));
}

void a_control_socket_lasts_as_long_as_its_engine() {
    {
        auto inside = pelton::Engine::open("inside", {.control = true, .flight_recorder = true});
        auto beside = pelton::Engine::open("beside", {.control_path = "./beside.sock"});
        assert(std::filesystem::is_socket("inside/.control.sock"));
        assert(std::filesystem::is_socket("beside.sock"));
    }
    assert(!std::filesystem::exists("beside.sock"));
    assert(throws(PELTON_INVALID, "with a slash",
                  [] { (void)pelton::Engine::open("beside", {.control_path = "yes"}); }));
}

void a_sender_reaches_every_partition(const pelton::Engine &engine) {
    const auto sender = engine.partitioned_topic("parts", 2).sender({.name = "shop"}).clone();
    auto first = engine.topic("parts-partition-0").subscribe("billing");
    auto second = engine.topic("parts-partition-1").subscribe("billing");
    sender.store("a");
    sender.send("b");
    sender.send("c", {.event_time_ms = 1});
    assert(sender.flush());
    assert(consume(second) == "a" && consume(first) == "b" && consume(second) == "c");
}

void a_prepared_engine_takes_a_reserve() {
    // C++17 programs initialize the fields of 0.4.0 by position.
    const pelton::EngineOptions positional{1, {}, {}, {}, pelton::Options{}};
    assert(!positional.prepare);
    const auto engine = pelton::Engine::in_memory(
        {.prepare = true, .lock_memory = true, .helper_cpus = std::to_string(sched_getcpu())});
    const auto topic = engine.topic("ticks");
    topic.reserve(1 << 20);
    assert(throws(PELTON_INVALID, "reserv", [&] { topic.reserve(1ULL << 40); }));
}

void a_stop_ends_a_consumer_and_a_pool(const pelton::Topic &topic) {
    const auto stop = pelton::Stop::open();
    auto consumer = topic.subscribe("one", {.stop = &stop});
    auto pool = topic.pool("many", {.window = 10, .stop = &stop});
    topic.sender().store("a");
    topic.sender().store("b");
    auto held = consumer.recv();
    stop.signal();
    assert(throws(PELTON_STOPPED, "its stop was given", [&] { return consumer.recv(); }));
    assert(throws(PELTON_STOPPED, "its stop was given", [&] { return pool.recv(); }));
    held.ack();
    consumer.flush_acks();
    consumer.reset();
    consumer = topic.subscribe("one");
    assert(consume(consumer) == "b");
}

} // namespace

int main() try {
    a_control_socket_lasts_as_long_as_its_engine();
    auto engine = pelton::Engine::open(
        "data", {.shards = 2, .pin = false, .memory_limit = 256 << 20, .mapped_tail = false});
    a_message_is_settled_once(engine.topic("settled"));
    each_kind_of_send_arrives(engine.topic("sends", {.durability = pelton::Durability::Memory}));
    a_deadline_that_has_passed_is_still_a_deadline(engine.topic("deadlines"));
    a_late_subscriber_gets_the_latest_value(engine);
    a_keyed_pool_keeps_the_order_across_a_retry(engine.topic("keyed"));
    a_key_is_steered(engine.topic("steered"));
    dead_letters_are_steered(engine.topic("rejected"));
    a_stop_ends_a_consumer_and_a_pool(engine.topic("stopped"));
    a_sender_reaches_every_partition(engine);
    a_prepared_engine_takes_a_reserve();
    topics_are_managed(engine);
    // A library with the server refuses one without ports, and the others refuse any.
    const auto start = [&] { return pelton::Server::start(engine, {}); };
    assert(throws(PELTON_UNSUPPORTED, "PELTON_SERVER", start) || throws(PELTON_INVALID, "", start));
    engine.shutdown(1h);
} catch (const std::exception &error) {
    std::puts(error.what());
    return 1;
}
