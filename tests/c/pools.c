// A pool with a thread for each worker, and one with limits by key.
#include <pthread.h>

#include "check.h"

enum { WORKERS = 4, JOBS = 100 };

typedef struct {
    pthread_t thread;
    pelton_pool *pool;
    int jobs;
} worker;

static void *work(void *argument) {
    worker *self = argument;
    pelton_message job = {0};
    while (pelton_pool_recv(self->pool, PELTON_FOREVER, &job, NULL) == PELTON_OK) {
        self->jobs++;
        OK(pelton_ack(&job));
    }
    pelton_pool_close(self->pool);
    return NULL;
}

static void workers_share_the_jobs(void) {
    const queue q = open_queue(NULL, NULL);
    pelton_pool *pool = NULL;
    INVALID("Shared",
            pelton_pool_open(q.topic, "workers", PAIRS("kind", "failover"), &pool, &error));
    OK(pelton_pool_open(q.topic, "workers", NULL, &pool, &error));
    worker workers[WORKERS] = {0};
    for (int i = 0; i < WORKERS; i++) {
        OK(pelton_pool_clone(pool, &workers[i].pool, &error));
        CHECK(pthread_create(&workers[i].thread, NULL, work, &workers[i]) == 0);
    }
    for (int i = 0; i < JOBS; i++) {
        store(q, "job", NULL);
    }
    OK(pelton_topic_terminate(q.topic, &error));
    int jobs = 0;
    for (int i = 0; i < WORKERS; i++) {
        CHECK(pthread_join(workers[i].thread, NULL) == 0);
        jobs += workers[i].jobs;
    }
    CHECK(jobs == JOBS);

    pelton_message job = {0};
    OK(pelton_pool_seek(pool, "earliest", &error));
    OK(pelton_pool_recv(pool, HOUR, &job, &error));
    OK(pelton_pool_stop(pool, &error));
    OK(pelton_ack(&job));
    CHECK(pelton_pool_recv(pool, 0, &job, NULL) == PELTON_CLOSED);
    OK(pelton_pool_flush_acks(pool, &error));
    pelton_pool_close(pool);
    close_queue(q);
}

static void keys_have_limits(void) {
    const queue q = open_queue(NULL, NULL);
    pelton_pool *pool = NULL;
    INVALID("zero", pelton_pool_open(q.topic, "w", PAIRS("key_concurrency", "0"), &pool, &error));
    INVALID("keyed", pelton_pool_open(q.topic, "w", PAIRS("key_rate", "1/1s"), &pool, &error));
    INVALID("10/1s", pelton_pool_open(q.topic, "w", PAIRS("key_rate", "1/5ms"), &pool, &error));
    const char *const options[] = {"key_concurrency", "3", "key_rate", "1/1h,2", NULL};
    OK(pelton_pool_open(q.topic, "w", options, &pool, &error));
    const pelton_attributes keyed = {.size = sizeof keyed, .key = "a", .key_size = 1};
    pelton_message jobs[3] = {0};
    for (int i = 0; i < 3; i++) {
        store(q, "job", &keyed);
    }
    OK(pelton_pool_recv(pool, HOUR, &jobs[0], &error));
    OK(pelton_pool_recv(pool, HOUR, &jobs[1], &error));
    CHECK(pelton_pool_recv(pool, 1000000, &jobs[2], NULL) == PELTON_AGAIN);
    OK(pelton_ack(&jobs[0]));
    OK(pelton_ack(&jobs[1]));
    pelton_pool_close(pool);
    close_queue(q);
}

int main(void) {
    workers_share_the_jobs();
    keys_have_limits();
    return 0;
}
