// The library uses the host's allocator, and neither allocates nor copies per received message.
#include "check.h"

// NOLINTNEXTLINE(bugprone-reserved-identifier,cert-dcl*): GCC has no header for this function.
int __sanitizer_install_malloc_and_free_hooks(void (*)(const volatile void *, size_t),
                                              void (*)(const volatile void *));

static __thread size_t allocations;

static void on_malloc(const volatile void *block, size_t size) { allocations += block && size; }

static void on_free(const volatile void *block) { (void)block; }

// Returns the allocations of 10,000 messages, by each way of receiving.
static size_t exchange(queue q, const pelton_notifier *notifier) {
    const pelton_attributes attributes = {.size = sizeof attributes, .properties = PAIRS("a", "1")};
    const size_t before = allocations;
    for (int i = 0; i < 2500; i++) {
        pelton_message messages[4] = {0};
        size_t count;
        AGAIN(pelton_recv(q.consumer, 0, messages, &error));
        for (int sent = 0; sent < 4; sent++) {
            store(q, "x", sent % 2 ? &attributes : NULL);
        }
        OK(pelton_recv(q.consumer, PELTON_FOREVER, &messages[0], &error));
        OK(pelton_recv(q.consumer, HOUR, &messages[1], &error));
        OK(pelton_recv_many(q.consumer, HOUR, &messages[2], 1, &count, &error));
        while (pelton_poll_recv(q.consumer, notifier, &messages[3], &error) == PELTON_AGAIN) {
        }
        CHECK(info_of(messages).index == 0);
        OK(pelton_ack(messages));
        OK(pelton_ack_many(&messages[1], 3, &error));
    }
    return allocations - before;
}

static void subscriptions_share_a_payload(queue q) {
    queue other = {0};
    OK(pelton_consumer_open(q.topic, "audit", NULL, &other.consumer, &error));
    store(q, "shared", NULL);
    pelton_message messages[] = {receive(q, "shared"), receive(other, "shared")};
    CHECK(messages[0].data == messages[1].data);
    OK(pelton_ack_many(messages, 2, &error));
    close_queue(other);
}

int main(void) {
    CHECK(__sanitizer_install_malloc_and_free_hooks(on_malloc, on_free) != 0);
    queue q = open_queue(NULL, NULL);
    pelton_notifier *notifier;
    OK(pelton_notifier_open(&notifier, &error));
    CHECK(allocations > 0);
    // Queues and buffers grow at first, at moments that depend on the scheduler.
    for (int round = 0; exchange(q, notifier) != 0; round++) {
        CHECK(round < 20);
    }
    subscriptions_share_a_payload(q);
    pelton_notifier_close(notifier);
    close_queue(q);
}
