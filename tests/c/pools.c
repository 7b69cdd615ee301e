// A pool with a thread for each worker. wrapper.cpp has a keyed one.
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

int main(void) {
    workers_share_the_jobs();
    return 0;
}
