// Sends and receives through cgo.
package main

// #cgo pkg-config: pelton
// #include <stdlib.h>
// #include <pelton.h>
import "C"

import (
	"fmt"
	"log"
	"unsafe"
)

func main() {
	var cause *C.pelton_error
	check := func(status C.pelton_status) {
		if status != C.PELTON_OK {
			log.Fatalf("status %d: %s", status, C.GoString(C.pelton_error_text(cause)))
		}
	}
	orders, billing := C.CString("orders"), C.CString("billing")
	defer C.free(unsafe.Pointer(orders))
	defer C.free(unsafe.Pointer(billing))

	var engine *C.pelton_engine
	check(C.pelton_engine_open_in_memory(nil, &engine, &cause))
	defer C.pelton_engine_close(engine)
	var topic *C.pelton_topic
	check(C.pelton_topic_open(engine, orders, nil, &topic, &cause))
	defer C.pelton_topic_close(topic)
	var consumer *C.pelton_consumer
	check(C.pelton_consumer_open(topic, billing, nil, &consumer, &cause))
	defer C.pelton_consumer_close(consumer)
	var producer *C.pelton_producer
	check(C.pelton_producer_open(topic, nil, &producer, &cause))
	defer C.pelton_producer_close(producer)

	order := []byte("espresso")
	check(C.pelton_send(producer, unsafe.Pointer(&order[0]), C.size_t(len(order)), C.PELTON_FOREVER, nil, &cause))
	var message C.pelton_message
	check(C.pelton_recv(consumer, C.PELTON_FOREVER, &message, &cause))
	fmt.Printf("got %s\n", C.GoBytes(message.data, C.int(message.size)))
	check(C.pelton_ack(&message))
}
