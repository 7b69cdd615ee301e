// A host calls dlclose before a thread that has used the library exits. It is not linked to it.
#include <assert.h>
#include <dlfcn.h>
#include <pthread.h>

#include <pelton.h>

#define FIND(name) (__extension__(__typeof__(&(name))) dlsym(library, #name))

static void *use_and_unload(void *path) {
    void *library = dlopen(path, RTLD_NOW);
    assert(library != NULL);
    pelton_engine *engine = NULL;
    pelton_topic *topic = NULL;
    FIND(pelton_engine_open_in_memory)(NULL, &engine, NULL);
    FIND(pelton_topic_open)(engine, "orders", NULL, &topic, NULL);
    assert(topic != NULL);
    FIND(pelton_topic_close)(topic);
    FIND(pelton_engine_close)(engine);
    dlclose(library);
    return NULL;
}

int main(void) {
    char path[] = "libpelton.so.1";
    pthread_t thread;
    assert(dlopen(path, RTLD_NOW | RTLD_NOLOAD) == NULL);
    assert(pthread_create(&thread, NULL, use_and_unload, path) == 0);
    assert(pthread_join(thread, NULL) == 0);
    // glibc keeps a library while a thread has its destructors, so only this call could unload it.
    dlclose(dlopen(path, RTLD_NOW));
    assert(dlopen(path, RTLD_NOW | RTLD_NOLOAD) != NULL);
}
