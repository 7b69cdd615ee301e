// The C++ classes in strict C++17 with -fno-exceptions.
#include <cassert>
#include <cstring>

#include <pelton.hpp>

int main() {
    pelton::Error error;
    pelton::Engine engine;
    pelton::Topic topic;
    pelton::Consumer consumer;
    pelton::Producer producer;
    assert(engine.topic("orders", {}, topic, error) == PELTON_INVALID);
    assert(std::strcmp(error.what(), "`engine` is null") == 0);
    assert(pelton::Engine::in_memory({}, engine, error) == PELTON_OK);
    assert(engine.topic("orders", {}, topic, error) == PELTON_OK);
    assert(topic.subscribe("billing", {}, consumer, error) == PELTON_OK);
    assert(topic.producer({}, producer, error) == PELTON_OK);

    pelton::Receipt receipt;
    pelton::Message message;
    assert(consumer.recv(pelton::no_wait, message, error) == PELTON_AGAIN);
    assert(producer.send("espresso", pelton::forever, &receipt, error) == PELTON_OK);
    assert(receipt.wait(pelton::forever, nullptr, error) == PELTON_OK);
    assert(consumer.recv(pelton::forever, message, error) == PELTON_OK);
    assert(message.payload() == "espresso" && message.ack(error) == PELTON_OK);
    assert(message.ack(error) == PELTON_INVALID && std::strstr(error.what(), "already settled"));
    assert(engine.shutdown(pelton::forever, error) == PELTON_OK);
    assert(engine.health(error) == PELTON_CLOSED);
}
