// Assertions and a fixture for the C tests. Each test runs in an empty directory.
#ifndef CHECK_H
#define CHECK_H

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <pelton.h>

#define MILLISECOND UINT64_C(1000000)
#define HOUR (3600000 * MILLISECOND)
#define PAIRS(...) ((const char *const[]){__VA_ARGS__, NULL})

#define CHECK(condition) check(condition, #condition, __FILE__, __LINE__)
#define OK(call) CHECK((call) == PELTON_OK && error == NULL)
#define AGAIN(call) CHECK((call) == PELTON_AGAIN && error == NULL)
// The call must return `status`, with an error whose text contains `cause`.
#define FAILS(status, cause, call) CHECK((call) == (status) && take_error(cause))
#define INVALID(cause, call) FAILS(PELTON_INVALID, cause, call)

static __thread pelton_error *error;

static inline void check(bool holds, const char *text, const char *file, int line) {
    if (!holds) {
        (void)fprintf(stderr, "%s:%d: failed: %s\n  %s\n", file, line, text,
                      pelton_error_text(error));
        abort();
    }
}

static inline bool take_error(const char *cause) {
    if (error == NULL || strstr(pelton_error_text(error), cause) == NULL) {
        return false;
    }
    pelton_error_free(error);
    error = NULL;
    return true;
}

// Frees `text`.
static inline bool contained(char *text, const char *part) {
    const bool is_found = strstr(text, part) != NULL;
    pelton_string_free(text);
    return is_found;
}

static inline bool equals(const void *data, size_t size, const char *text) {
    return data != NULL && size == strlen(text) && memcmp(data, text, size) == 0;
}

// The topic "orders" with the subscription "billing".
typedef struct {
    pelton_engine *engine;
    pelton_topic *topic;
    pelton_consumer *consumer;
    pelton_producer *producer;
} queue;

// Without `dir`, the engine is in memory.
static inline queue open_queue(const char *dir, const char *const *consumer_options) {
    queue q = {0};
    OK(dir ? pelton_engine_open(dir, NULL, &q.engine, &error)
           : pelton_engine_open_in_memory(NULL, &q.engine, &error));
    OK(pelton_topic_open(q.engine, "orders", NULL, &q.topic, &error));
    OK(pelton_consumer_open(q.topic, "billing", consumer_options, &q.consumer, &error));
    OK(pelton_producer_open(q.topic, NULL, &q.producer, &error));
    return q;
}

static inline void close_queue(queue q) {
    pelton_producer_close(q.producer);
    pelton_consumer_close(q.consumer);
    pelton_topic_close(q.topic);
    pelton_engine_close(q.engine);
}

static inline pelton_position store(queue q, const char *text,
                                    const pelton_attributes *attributes) {
    pelton_receipt receipt = {0};
    pelton_position position;
    OK(pelton_send_message(q.producer, text, strlen(text), attributes, HOUR, &receipt, &error));
    OK(pelton_receipt_wait(&receipt, PELTON_FOREVER, &position, &error));
    pelton_receipt_drop(&receipt);
    return position;
}

static inline pelton_message receive(queue q, const char *text) {
    pelton_message message = {0};
    OK(pelton_recv(q.consumer, PELTON_FOREVER, &message, &error));
    check(equals(message.data, message.size, text), text, __FILE__, __LINE__);
    return message;
}

static inline void consume(queue q, const char *text) {
    pelton_message message = receive(q, text);
    OK(pelton_ack(&message));
}

static inline pelton_info info_of(const pelton_message *message) {
    pelton_info info = {.size = sizeof info};
    OK(pelton_message_info(message, &info, &error));
    return info;
}

#endif
