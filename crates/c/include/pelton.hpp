// The C++17 API of Pelton: move-only classes around pelton.h, which documents each call.
//
// A failure throws pelton::Error. The calls that open, send, receive and settle also have a form
// whose last parameter is an `Error &`, and which returns the status instead. With -fno-exceptions,
// use those forms, or the C API through `get()`: a call that would throw aborts.
#ifndef PELTON_HPP
#define PELTON_HPP

#include <chrono>
#include <cstdint>
#include <cstdio>
#include <cstdlib>
#include <exception>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "pelton.h"

namespace pelton {

using Status = pelton_status;
using Position = pelton_position;
using Info = pelton_info;
using BatchItem = pelton_batch_item;

// Options by name, for those that have no field.
using Options = std::vector<std::pair<std::string, std::string>>;

// Any std::chrono duration. One that is negative counts as zero, and one that is too long as
// forever.
class Duration {
  public:
    constexpr Duration() noexcept = default;

    template <class Rep, class Period>
    constexpr Duration(std::chrono::duration<Rep, Period> time) noexcept {
        const double ns = std::chrono::duration<double, std::nano>(time).count();
        if (ns >= static_cast<double>(INT64_MAX)) {
            ns_ = PELTON_FOREVER;
        } else if (ns > 0) {
            ns_ = static_cast<std::uint64_t>(ns);
        }
    }

    constexpr std::uint64_t ns() const noexcept { return ns_; }

  private:
    std::uint64_t ns_ = 0;
};

inline constexpr Duration forever = std::chrono::nanoseconds::max();
inline constexpr Duration no_wait{};

// The status and the text of a failure. A call that succeeds leaves it unchanged.
class Error : public std::exception {
  public:
    Error() noexcept = default;

    // `text` must be static.
    Error(Status status, const char *text) noexcept : status_(status), text_(text) {}

    // Takes over an error of the C API, which may be null.
    Error(Status status, pelton_error *error) noexcept : status_(status) {
        if (error != nullptr) {
            error_.reset(error, pelton_error_free);
        }
    }

    Status status() const noexcept { return status_; }

    const char *what() const noexcept override {
        if (error_) {
            return pelton_error_text(error_.get());
        }
        return text_ != nullptr ? text_ : pelton_status_text(status_);
    }

  private:
    Status status_ = PELTON_OK;
    const char *text_ = nullptr;
    std::shared_ptr<pelton_error> error_;
};

// Returns "LEDGER:ENTRY", which Consumer::seek and ConsumerOptions::initial accept.
inline std::string to_string(Position position) {
    return std::to_string(position.ledger) + ":" + std::to_string(position.entry);
}

enum class Durability { NonPersistent, Memory, Written, Synced };
enum class Kind { Exclusive, Failover, Shared, KeyShared };

// The result of Topic::cancel.
enum class Cancellation : std::uint8_t {
    Cancelled = PELTON_CANCEL_CANCELLED,
    MayHaveStarted = PELTON_CANCEL_MAY_HAVE_STARTED,
    NotInBacklog = PELTON_CANCEL_NOT_IN_BACKLOG,
};

struct Backoff {
    Duration initial;
    Duration max;
};

struct EngineOptions {
    std::optional<std::uint64_t> shards{};
    std::optional<bool> pin{};
    std::optional<std::uint64_t> memory_limit{};
    std::optional<bool> mapped_tail{};
    Options more{};
    // New fields go last, because programs may initialize the others by position.
    std::optional<bool> control{};
    std::optional<std::string> control_path{};
    std::optional<bool> flight_recorder{};
    std::optional<bool> prepare{};
    std::optional<bool> lock_memory{};
    // A list, such as "0,1".
    std::optional<std::string> helper_cpus{};
};

struct TopicOptions {
    std::optional<Durability> durability{};
    std::optional<bool> compaction{};
    Options more{};
};

struct ProducerOptions {
    std::optional<std::string> name{};
    std::optional<std::uint64_t> queue{};
    Options more{};
};

class Stop;

struct ConsumerOptions {
    std::optional<Kind> kind{};
    std::optional<std::string> initial{};
    std::optional<std::uint64_t> window{};
    std::optional<Duration> ack_timeout{};
    std::optional<Backoff> redelivery_backoff{};
    std::optional<std::uint64_t> keep_newest{};
    Options more{};
    // Ends the receives. The pointer is used only while the consumer or pool is being opened.
    const Stop *stop = nullptr;
    std::optional<std::uint64_t> attempts{};
};

// See pelton_attributes. It borrows its strings.
struct Attributes {
    std::optional<std::string_view> key{};
    std::optional<std::string_view> id{};
    // Names and values in turn, followed by null.
    const char *const *properties = nullptr;
    std::uint64_t event_time_ms = 0;
    std::uint64_t deliver_at_ms = 0;
    Duration deliver_after{};
    std::uint64_t deadline_ms = 0;
    // Zero or a negative time is a deadline that is due at once.
    std::optional<Duration> deadline_after{};
    std::optional<std::uint64_t> sequence{};
};

namespace detail {

[[noreturn]] inline void raise(const Error &error) {
#ifdef __cpp_exceptions
    throw Error(error);
#else
    (void)std::fprintf(stderr, "pelton: %s\n", error.what());
    std::abort();
#endif
}

inline void check(Status status, const Error &error) {
    if (status != PELTON_OK) {
        raise(error);
    }
}

// Calls a C function, and stores a failure in `error`.
template <class Function, class... Args>
Status call(Error &error, Function function, Args... args) noexcept {
    pelton_error *cause = nullptr;
    const Status status = function(args..., &cause);
    if (status != PELTON_OK) {
        error = Error(status, cause);
    }
    return status;
}

// Calls a C function. Returns false for the status `tolerated`, and throws for any other failure.
template <Status tolerated = PELTON_OK, class Function, class... Args>
bool run(Function function, Args... args) {
    pelton_error *cause = nullptr;
    const Status status = function(args..., &cause);
    if (status == PELTON_OK) {
        return true;
    }
    if (status != tolerated) {
        raise(Error(status, cause));
    }
    pelton_error_free(cause);
    return false;
}

// Calls a C function that returns a string.
template <class Function, class... Args> std::string text(Function function, Args... args) {
    char *result = nullptr;
    run(function, args..., &result);
    return std::unique_ptr<char, void (*)(char *)>(result, pelton_string_free).get();
}

// C would cut a string at a null character, and so use another name than the program's.
inline bool is_c_string(const std::string &string, Error &error) noexcept {
    if (string.find('\0') == std::string::npos) {
        return true;
    }
    error = Error(PELTON_INVALID, "a name or an option contains a null character");
    return false;
}

inline const char *c_str(const std::string &string) {
    if (Error error; !is_c_string(string, error)) {
        raise(error);
    }
    return string.c_str();
}

// An empty view can have a null pointer, which C takes for "not set".
inline const char *data(std::optional<std::string_view> bytes) noexcept {
    if (!bytes) {
        return nullptr;
    }
    return bytes->empty() ? "" : bytes->data();
}

inline std::string format(const std::string &value) { return value; }
inline std::string format(bool value) { return value ? "true" : "false"; }
inline std::string format(std::uint64_t value) { return std::to_string(value); }
inline std::string format(Duration value) { return format(value.ns()) + "ns"; }
inline std::string format(Backoff value) { return format(value.initial) + "," + format(value.max); }

template <class Enum> std::string name_of(Enum value, std::initializer_list<const char *> names) {
    const auto index = static_cast<std::size_t>(value);
    return index < names.size() ? names.begin()[index] : std::to_string(index);
}

inline std::string format(Durability value) {
    return name_of(value, {"non_persistent", "memory", "written", "synced"});
}

inline std::string format(Kind value) {
    return name_of(value, {"exclusive", "failover", "shared", "key_shared"});
}

template <class T> void add(Options &all, const char *name, const std::optional<T> &value) {
    if (value) {
        all.emplace_back(name, detail::format(*value));
    }
}

inline Options by_name(const EngineOptions &options) {
    Options all = options.more;
    add(all, "shards", options.shards);
    add(all, "pin", options.pin);
    add(all, "memory_limit", options.memory_limit);
    add(all, "mapped_tail", options.mapped_tail);
    add(all, "control", options.control);
    add(all, "control", options.control_path);
    add(all, "flight_recorder", options.flight_recorder);
    add(all, "prepare", options.prepare);
    add(all, "lock_memory", options.lock_memory);
    add(all, "helper_cpus", options.helper_cpus);
    return all;
}

inline Options by_name(const TopicOptions &options) {
    Options all = options.more;
    add(all, "durability", options.durability);
    add(all, "compaction", options.compaction);
    return all;
}

inline Options by_name(const ProducerOptions &options) {
    Options all = options.more;
    add(all, "name", options.name);
    add(all, "queue", options.queue);
    return all;
}

inline Options by_name(const ConsumerOptions &options) {
    Options all = options.more;
    add(all, "kind", options.kind);
    add(all, "initial", options.initial);
    add(all, "window", options.window);
    add(all, "ack_timeout", options.ack_timeout);
    add(all, "redelivery_backoff", options.redelivery_backoff);
    add(all, "keep_newest", options.keep_newest);
    add(all, "attempts", options.attempts);
    return all;
}

// Calls a C function that returns a handle.
template <class Out, class Function, class... Args>
Status open(Out &out, Error &error, Function function, Args... args) noexcept {
    decltype(out.get()) handle = nullptr;
    const Status status = call(error, function, args..., &handle);
    if (status == PELTON_OK) {
        out.reset(handle);
    }
    return status;
}

template <class Out, class Function, class... Args>
Status open_with(const Options &options, Out &out, Error &error, Function function, Args... args) {
    std::vector<const char *> list;
    for (const auto &[name, value] : options) {
        if (!is_c_string(name, error) || !is_c_string(value, error)) {
            return error.status();
        }
        list.push_back(name.c_str());
        list.push_back(value.c_str());
    }
    list.push_back(nullptr);
    return detail::open(out, error, function, args..., list.data());
}

// Owns a handle of the C API. Calls on an empty one fail with PELTON_INVALID.
template <class T, auto close> class Handle {
  public:
    T *get() const noexcept { return handle_.get(); }
    explicit operator bool() const noexcept { return handle_ != nullptr; }

    // Closes the handle, and takes over another.
    void reset(T *handle = nullptr) noexcept { handle_.reset(handle); }

  private:
    struct Closer {
        void operator()(T *handle) const noexcept { close(handle); }
    };
    std::unique_ptr<T, Closer> handle_;
};

// Owns a struct of the C API that is empty if it is zero.
template <class T, auto drop> class Value {
  public:
    Value() noexcept = default;
    Value(Value &&other) noexcept : value_(std::exchange(other.value_, T{})) {}
    ~Value() { reset(); }

    Value &operator=(Value &&other) noexcept {
        const T taken = std::exchange(other.value_, T{});
        reset();
        value_ = taken;
        return *this;
    }

    T *get() noexcept { return &value_; }
    const T *get() const noexcept { return &value_; }

    // Drops what it holds, so that it can be used again.
    void reset() noexcept { drop(&value_); }

  private:
    T value_{};
};

} // namespace detail

// Converts attributes, for example for a BatchItem.
inline pelton_attributes to_c(const Attributes &from) noexcept {
    pelton_attributes to{};
    to.size = sizeof to;
    to.key = detail::data(from.key);
    to.key_size = from.key.value_or("").size();
    to.id = detail::data(from.id);
    to.id_size = from.id.value_or("").size();
    to.properties = from.properties;
    to.event_time_ms = from.event_time_ms;
    to.deliver_at_ms = from.deliver_at_ms;
    to.deliver_after_ns = from.deliver_after.ns();
    to.deadline_ms = from.deadline_ms;
    if (from.deadline_after) {
        // C takes zero for "not set".
        const std::uint64_t ns = from.deadline_after->ns();
        to.deadline_after_ns = ns != 0 ? ns : 1;
    }
    to.sequence = from.sequence.value_or(0);
    to.has_sequence = from.sequence ? 1 : 0;
    return to;
}

// A descriptor that becomes readable when a `poll` method that found nothing is worth repeating.
class Notifier : public detail::Handle<pelton_notifier, pelton_notifier_close> {
  public:
    static Notifier open() {
        Notifier out;
        Error error;
        detail::check(open(out, error), error);
        return out;
    }
    [[nodiscard]] static Status open(Notifier &out, Error &error) noexcept {
        return detail::open(out, error, pelton_notifier_open);
    }

    int fd() const noexcept { return pelton_notifier_fd(get()); }
    void clear() const noexcept { pelton_notifier_clear(get()); }
};

// A signal for ConsumerOptions::stop. Once it is given, receives fail with PELTON_STOPPED.
class Stop : public detail::Handle<pelton_stop, pelton_stop_close> {
  public:
    static Stop open() {
        Stop out;
        Error error;
        detail::check(open(out, error), error);
        return out;
    }
    [[nodiscard]] static Status open(Stop &out, Error &error) noexcept {
        return detail::open(out, error, pelton_stop_open);
    }

    void signal() const { detail::run(pelton_stop_signal, get()); }
};

namespace detail {

// Opens a consumer or a pool with `plain`, or with `with_stop` if the options have a stop.
template <class Out, class Plain, class WithStop>
Status subscribe(const pelton_topic *topic, const std::string &subscription,
                 const ConsumerOptions &options, Out &out, Error &error, Plain plain,
                 WithStop with_stop) {
    if (!is_c_string(subscription, error)) {
        return error.status();
    }
    const auto function = [&](const char *const *list, auto handle, pelton_error **cause) {
        return options.stop == nullptr ? plain(topic, subscription.c_str(), list, handle, cause)
                                       : with_stop(topic, subscription.c_str(), list,
                                                   options.stop->get(), handle, cause);
    };
    return open_with(by_name(options), out, error, function);
}

} // namespace detail

// A received message. Its destructor nacks it unless it is settled. Its views end when it is
// settled.
class Message : public detail::Value<pelton_message, pelton_message_drop> {
  public:
    // False if nothing was received, or the message is settled.
    explicit operator bool() const noexcept { return get()->data != nullptr; }

    std::string_view payload() const noexcept {
        return {static_cast<const char *>(get()->data), get()->size};
    }

    std::uint64_t missed() const noexcept { return get()->missed; }

    Info info() const {
        Info out{};
        out.size = sizeof out;
        detail::run(pelton_message_info, get(), &out);
        return out;
    }

    std::optional<std::string_view> key() const {
        const Info all = info();
        return view(static_cast<const char *>(all.key), all.key_size);
    }

    std::optional<std::string_view> property(const char *name) const {
        const char *value = nullptr;
        std::size_t size = 0;
        detail::run(pelton_message_property, get(), name, &value, &size);
        return view(value, size);
    }

    void ack() { detail::run(pelton_settle, get(), PELTON_SETTLE_ACK); }
    Status ack(Error &error) noexcept {
        return detail::call(error, pelton_settle, get(), PELTON_SETTLE_ACK);
    }

    void nack() { detail::run(pelton_settle, get(), PELTON_SETTLE_NACK); }
    Status nack(Error &error) noexcept {
        return detail::call(error, pelton_settle, get(), PELTON_SETTLE_NACK);
    }

    void nack_after(Duration delay) { detail::run(pelton_nack_after, get(), delay.ns()); }
    Status nack_after(Duration delay, Error &error) noexcept {
        return detail::call(error, pelton_nack_after, get(), delay.ns());
    }

    void postpone(Duration delay) { detail::run(pelton_postpone, get(), delay.ns()); }
    Status postpone(Duration delay, Error &error) noexcept {
        return detail::call(error, pelton_postpone, get(), delay.ns());
    }

    void reject() { detail::run(pelton_settle, get(), PELTON_SETTLE_REJECT); }
    Status reject(Error &error) noexcept {
        return detail::call(error, pelton_settle, get(), PELTON_SETTLE_REJECT);
    }

    void extend_ack_timeout(Duration time) const {
        detail::run(pelton_message_extend_ack_timeout, get(), time.ns());
    }

    // Returns false if nobody waits for the reply.
    bool reply(std::string_view data) const {
        return detail::run<PELTON_NOT_FOUND>(pelton_message_reply, get(), data.data(), data.size());
    }

  private:
    static std::optional<std::string_view> view(const char *data, std::size_t size) noexcept {
        return data != nullptr ? std::optional(std::string_view(data, size)) : std::nullopt;
    }
};

// The future outcome of a send. Destroying it does not cancel the send.
class Receipt : public detail::Value<pelton_receipt, pelton_receipt_drop> {
  public:
    Position wait() {
        Position out{};
        detail::run(pelton_receipt_wait, get(), forever.ns(), &out);
        return out;
    }
    [[nodiscard]] std::optional<Position> wait(Duration timeout) {
        Position out{};
        const bool is_stored =
            detail::run<PELTON_AGAIN>(pelton_receipt_wait, get(), timeout.ns(), &out);
        return is_stored ? std::optional(out) : std::nullopt;
    }
    [[nodiscard]] Status wait(Duration timeout, Position *out, Error &error) noexcept {
        return detail::call(error, pelton_receipt_wait, get(), timeout.ns(), out);
    }

    [[nodiscard]] std::optional<Position> poll(const Notifier &notifier) {
        Position out{};
        const bool is_stored =
            detail::run<PELTON_AGAIN>(pelton_poll_receipt, get(), notifier.get(), &out);
        return is_stored ? std::optional(out) : std::nullopt;
    }
    [[nodiscard]] Status poll(const Notifier &notifier, Position *out, Error &error) noexcept {
        return detail::call(error, pelton_poll_receipt, get(), notifier.get(), out);
    }

    bool is_duplicate() noexcept { return pelton_receipt_is_duplicate(get()); }
};

// The future reply to a request.
class Reply : public detail::Value<pelton_reply, pelton_reply_drop> {
  public:
    // Returns false after `timeout`. Throws with PELTON_UNKNOWN once the request's own time is up.
    bool wait(Duration timeout = forever) {
        return detail::run<PELTON_AGAIN>(pelton_reply_wait, get(), timeout.ns());
    }
    [[nodiscard]] Status wait(Duration timeout, Error &error) noexcept {
        return detail::call(error, pelton_reply_wait, get(), timeout.ns());
    }

    [[nodiscard]] bool poll(const Notifier &notifier) {
        return detail::run<PELTON_AGAIN>(pelton_poll_reply, get(), notifier.get());
    }
    [[nodiscard]] Status poll(const Notifier &notifier, Error &error) noexcept {
        return detail::call(error, pelton_poll_reply, get(), notifier.get());
    }

    // Empty until a wait or poll has succeeded.
    std::string_view payload() const noexcept {
        return {static_cast<const char *>(get()->data), get()->size};
    }
};

// Sends to a topic from any number of threads. `store` waits until the message is stored, and
// `send` only until it is queued. A pointer for a result may be null.
class Sender : public detail::Handle<pelton_sender, pelton_sender_close> {
  public:
    Sender clone() const {
        Sender out;
        Error error;
        detail::check(clone(out, error), error);
        return out;
    }
    [[nodiscard]] Status clone(Sender &out, Error &error) const noexcept {
        return detail::open(out, error, pelton_sender_clone, get());
    }

    Position store(std::string_view data, const Attributes &attributes = {}) const {
        Position out{};
        Error error;
        detail::check(store(data, attributes, &out, error), error);
        return out;
    }
    [[nodiscard]] Status store(std::string_view data, const Attributes &attributes, Position *out,
                               Error &error) const noexcept {
        const pelton_attributes converted = to_c(attributes);
        return detail::call(error, pelton_sender_store, get(), data.data(), data.size(), &converted,
                            out);
    }

    Receipt send(std::string_view data) const {
        Receipt out;
        detail::run(pelton_sender_send, get(), data.data(), data.size(), nullptr, forever.ns(),
                    out.get());
        return out;
    }
    Receipt send(std::string_view data, const Attributes &attributes) const {
        Receipt out;
        Error error;
        detail::check(send(data, attributes, forever, &out, error), error);
        return out;
    }
    [[nodiscard]] Status send(std::string_view data, const Attributes &attributes, Duration timeout,
                              Receipt *out, Error &error) const noexcept {
        const pelton_attributes converted = to_c(attributes);
        return detail::call(error, pelton_sender_send, get(), data.data(), data.size(), &converted,
                            timeout.ns(), out != nullptr ? out->get() : nullptr);
    }

    // Covers the sends of all threads. Returns false after `timeout`.
    bool flush(Duration timeout = forever) const {
        return detail::run<PELTON_AGAIN>(pelton_sender_flush, get(), timeout.ns());
    }
    [[nodiscard]] Status flush(Duration timeout, Error &error) const noexcept {
        return detail::call(error, pelton_sender_flush, get(), timeout.ns());
    }
};

// Sends to one topic from one thread at a time. The forms without a timeout block while the queue
// is full. In those with one, the receipt may be null.
class Producer : public detail::Handle<pelton_producer, pelton_producer_close> {
  public:
    Receipt send(std::string_view data) {
        Receipt out;
        detail::run(pelton_send, get(), data.data(), data.size(), forever.ns(), out.get());
        return out;
    }
    [[nodiscard]] Status send(std::string_view data, Duration timeout, Receipt *out,
                              Error &error) noexcept {
        return detail::call(error, pelton_send, get(), data.data(), data.size(), timeout.ns(),
                            raw(out));
    }

    Receipt send(std::string_view data, const Attributes &attributes) {
        Receipt out;
        Error error;
        detail::check(send(data, attributes, forever, &out, error), error);
        return out;
    }
    [[nodiscard]] Status send(std::string_view data, const Attributes &attributes, Duration timeout,
                              Receipt *out, Error &error) noexcept {
        const pelton_attributes converted = to_c(attributes);
        return detail::call(error, pelton_send_message, get(), data.data(), data.size(), &converted,
                            timeout.ns(), raw(out));
    }

    Receipt send_batch(const BatchItem *items, std::size_t count) {
        Receipt out;
        Error error;
        detail::check(send_batch(items, count, forever, &out, error), error);
        return out;
    }
    [[nodiscard]] Status send_batch(const BatchItem *items, std::size_t count, Duration timeout,
                                    Receipt *out, Error &error) noexcept {
        return detail::call(error, pelton_send_batch, get(), items, count, timeout.ns(), raw(out));
    }

    // Claims `size` bytes of the queue, and calls `write(void *)`, which returns how many it has
    // written. If that throws, nothing is sent.
    template <class Write>
    Receipt send_in_place(std::size_t size, Write &&write,
                          std::optional<std::string_view> key = {}) {
        void *data = nullptr;
        detail::run(pelton_claim, get(), detail::data(key), key.value_or("").size(), size,
                    forever.ns(), &data);
        const auto cancel = [](pelton_producer *producer) {
            pelton_claim_cancel(producer, nullptr);
        };
        std::unique_ptr<pelton_producer, decltype(cancel)> claim(get(), cancel);
        const std::size_t written = std::forward<Write>(write)(data);
        Receipt out;
        detail::run(pelton_claim_commit, get(), written, out.get());
        (void)claim.release();
        return out;
    }

    [[nodiscard]] Reply send_request(std::string_view data, Duration reply_timeout,
                                     const Attributes &attributes = {}) {
        Reply out;
        Error error;
        detail::check(send_request(data, attributes, forever, reply_timeout, out, error), error);
        return out;
    }
    [[nodiscard]] Status send_request(std::string_view data, const Attributes &attributes,
                                      Duration timeout, Duration reply_timeout, Reply &out,
                                      Error &error) noexcept {
        const pelton_attributes converted = to_c(attributes);
        return detail::call(error, pelton_send_request, get(), data.data(), data.size(), &converted,
                            timeout.ns(), reply_timeout.ns(), out.get());
    }

    // Returns false after `timeout`.
    bool flush(Duration timeout = forever) {
        return detail::run<PELTON_AGAIN>(pelton_flush, get(), timeout.ns());
    }
    [[nodiscard]] Status flush(Duration timeout, Error &error) noexcept {
        return detail::call(error, pelton_flush, get(), timeout.ns());
    }

    [[nodiscard]] bool poll_flush(const Notifier &notifier) {
        return detail::run<PELTON_AGAIN>(pelton_poll_flush, get(), notifier.get());
    }
    [[nodiscard]] Status poll_flush(const Notifier &notifier, Error &error) noexcept {
        return detail::call(error, pelton_poll_flush, get(), notifier.get());
    }

    [[nodiscard]] bool poll_ready(const Notifier &notifier) {
        return detail::run<PELTON_AGAIN>(pelton_poll_ready, get(), notifier.get());
    }
    [[nodiscard]] Status poll_ready(const Notifier &notifier, Error &error) noexcept {
        return detail::call(error, pelton_poll_ready, get(), notifier.get());
    }

    std::optional<std::uint64_t> last_sequence() {
        std::uint64_t out = 0;
        const bool is_known =
            detail::run<PELTON_NOT_FOUND>(pelton_producer_last_sequence, get(), &out);
        return is_known ? std::optional(out) : std::nullopt;
    }

  private:
    static pelton_receipt *raw(Receipt *receipt) noexcept {
        return receipt != nullptr ? receipt->get() : nullptr;
    }
};

// Receives from one subscription. The end of a terminated topic is an Error with PELTON_END.
class Consumer : public detail::Handle<pelton_consumer, pelton_consumer_close> {
  public:
    // The message is empty after `timeout`.
    [[nodiscard]] Message recv(Duration timeout = forever) {
        Message out;
        detail::run<PELTON_AGAIN>(pelton_recv, get(), timeout.ns(), out.get());
        return out;
    }
    [[nodiscard]] Status recv(Duration timeout, Message &out, Error &error) noexcept {
        return detail::call(error, pelton_recv, get(), timeout.ns(), out.get());
    }

    // The message is empty if the loop should wait for the notifier.
    [[nodiscard]] Message poll_recv(const Notifier &notifier) {
        Message out;
        detail::run<PELTON_AGAIN>(pelton_poll_recv, get(), notifier.get(), out.get());
        return out;
    }
    [[nodiscard]] Status poll_recv(const Notifier &notifier, Message &out, Error &error) noexcept {
        return detail::call(error, pelton_poll_recv, get(), notifier.get(), out.get());
    }

    void flush_acks() { detail::run(pelton_consumer_flush_acks, get()); }
    void seek(const std::string &to) {
        detail::run(pelton_consumer_seek, get(), detail::c_str(to));
    }
    void grant(std::uint32_t messages) { detail::run(pelton_consumer_grant, get(), messages); }
    void ack_position(Position position) {
        detail::run(pelton_consumer_ack_position, get(), &position);
    }
};

// One consumer whose messages go to whichever worker is free. Each worker needs its own clone.
class Pool : public detail::Handle<pelton_pool, pelton_pool_close> {
  public:
    Pool clone() const {
        Pool out;
        Error error;
        detail::check(clone(out, error), error);
        return out;
    }
    [[nodiscard]] Status clone(Pool &out, Error &error) const noexcept {
        return detail::open(out, error, pelton_pool_clone, get());
    }

    // The message is empty after `timeout`. Once the pool has stopped, this fails with
    // PELTON_CLOSED.
    [[nodiscard]] Message recv(Duration timeout = forever) {
        Message out;
        detail::run<PELTON_AGAIN>(pelton_pool_recv, get(), timeout.ns(), out.get());
        return out;
    }
    [[nodiscard]] Status recv(Duration timeout, Message &out, Error &error) noexcept {
        return detail::call(error, pelton_pool_recv, get(), timeout.ns(), out.get());
    }

    void stop() const { detail::run(pelton_pool_stop, get()); }
    void flush_acks() const { detail::run(pelton_pool_flush_acks, get()); }
    void seek(const std::string &to) const {
        detail::run(pelton_pool_seek, get(), detail::c_str(to));
    }
};

// A topic. Its producers and consumers can outlive this handle.
class Topic : public detail::Handle<pelton_topic, pelton_topic_close> {
  public:
    Sender sender(const ProducerOptions &options = {}) const {
        Sender out;
        Error error;
        detail::check(sender(options, out, error), error);
        return out;
    }
    [[nodiscard]] Status sender(const ProducerOptions &options, Sender &out,
                                Error &error) const noexcept {
        return detail::open_with(detail::by_name(options), out, error, pelton_sender_open, get());
    }

    Producer producer(const ProducerOptions &options = {}) const {
        Producer out;
        Error error;
        detail::check(producer(options, out, error), error);
        return out;
    }
    [[nodiscard]] Status producer(const ProducerOptions &options, Producer &out,
                                  Error &error) const noexcept {
        return detail::open_with(detail::by_name(options), out, error, pelton_producer_open, get());
    }

    Consumer subscribe(const std::string &subscription, const ConsumerOptions &options = {}) const {
        Consumer out;
        Error error;
        detail::check(subscribe(subscription, options, out, error), error);
        return out;
    }
    [[nodiscard]] Status subscribe(const std::string &subscription, const ConsumerOptions &options,
                                   Consumer &out, Error &error) const noexcept {
        return detail::subscribe(get(), subscription, options, out, error, pelton_consumer_open,
                                 pelton_consumer_open_with_stop);
    }

    Pool pool(const std::string &subscription, const ConsumerOptions &options = {}) const {
        Pool out;
        Error error;
        detail::check(pool(subscription, options, out, error), error);
        return out;
    }
    [[nodiscard]] Status pool(const std::string &subscription, const ConsumerOptions &options,
                              Pool &out, Error &error) const noexcept {
        return detail::subscribe(get(), subscription, options, out, error, pelton_pool_open,
                                 pelton_pool_open_with_stop);
    }

    void create_subscription(const std::string &subscription, const std::string &initial) const {
        detail::run(pelton_topic_create_subscription, get(), detail::c_str(subscription),
                    detail::c_str(initial));
    }
    void unsubscribe(const std::string &subscription) const {
        detail::run(pelton_topic_unsubscribe, get(), detail::c_str(subscription));
    }
    std::string subscriptions() const { return detail::text(pelton_topic_subscriptions, get()); }

    Cancellation cancel(const std::string &subscription, Position position) const {
        std::int32_t outcome = 0;
        detail::run(pelton_topic_cancel, get(), detail::c_str(subscription), &position, &outcome);
        return static_cast<Cancellation>(outcome);
    }

    // A time of `forever` pauses until the next call, and `no_wait` resumes.
    void set_paused(const std::string &subscription, Duration time) const {
        detail::run(pelton_topic_set_paused, get(), detail::c_str(subscription), time.ns());
    }
    void set_key_paused(const std::string &subscription, std::string_view key,
                        Duration time) const {
        detail::run(pelton_topic_set_key_paused, get(), detail::c_str(subscription), key.data(),
                    key.size(), time.ns());
    }
    // No rate, or 0 jobs, gives the key the limit of its pool again. A rate is as in "100/1m,5".
    void set_key_rate(const std::string &subscription, std::string_view key,
                      const std::optional<std::string> &rate) const {
        detail::run(pelton_topic_set_key_rate, get(), detail::c_str(subscription), key.data(),
                    key.size(), rate ? detail::c_str(*rate) : nullptr);
    }
    void set_key_concurrency(const std::string &subscription, std::string_view key,
                             std::uint32_t jobs) const {
        detail::run(pelton_topic_set_key_concurrency, get(), detail::c_str(subscription),
                    key.data(), key.size(), jobs);
    }

    // Returns the number of jobs that were in backoff, and are due now.
    std::uint64_t retry_now(const std::string &subscription,
                            const std::optional<std::string> &key = {}) const {
        std::uint64_t retried = 0;
        detail::run(pelton_topic_retry_now, get(), detail::c_str(subscription),
                    key ? key->data() : nullptr, key ? key->size() : 0, nullptr, &retried);
        return retried;
    }
    std::uint64_t retry_now_at(const std::string &subscription, Position position) const {
        std::uint64_t retried = 0;
        detail::run(pelton_topic_retry_now, get(), detail::c_str(subscription), nullptr,
                    std::size_t{0}, &position, &retried);
        return retried;
    }

    // Returns a page of unacknowledged messages as JSON. `from` is the `next` of the previous one.
    std::string peek(const std::string &subscription, std::uint32_t count,
                     const std::optional<std::string> &key = {},
                     const std::optional<std::string> &from = {}) const {
        return detail::text(pelton_topic_peek, get(), detail::c_str(subscription),
                            key ? key->data() : nullptr, key ? key->size() : 0,
                            from ? detail::c_str(*from) : nullptr, count);
    }

    std::string peek_dead_letters(const std::string &subscription, std::uint32_t count,
                                  const std::optional<std::string> &key = {},
                                  const std::optional<std::string> &from = {}) const {
        return detail::text(pelton_topic_peek_dead_letters, get(), detail::c_str(subscription),
                            key ? key->data() : nullptr, key ? key->size() : 0,
                            from ? detail::c_str(*from) : nullptr, count);
    }

    // These cover the dead letters with a key, the one at a position, or all. They return their
    // number.
    std::uint64_t return_dead_letters(const std::string &subscription,
                                      const std::optional<std::string> &key = {},
                                      std::optional<Position> position = {}) const {
        return settle(pelton_topic_return_dead_letters, subscription, key, position);
    }
    std::uint64_t discard_dead_letters(const std::string &subscription,
                                       const std::optional<std::string> &key = {},
                                       std::optional<Position> position = {}) const {
        return settle(pelton_topic_discard_dead_letters, subscription, key, position);
    }

    void rewind(const std::string &subscription, const std::string &to) const {
        detail::run(pelton_topic_rewind, get(), detail::c_str(subscription), detail::c_str(to));
    }

    std::string policy() const { return detail::text(pelton_topic_policy, get()); }
    void update_policy(const std::string &json) const {
        detail::run(pelton_topic_update_policy, get(), detail::c_str(json));
    }
    void set_id_time(Duration time) const {
        detail::run(pelton_topic_set_id_time, get(), time.ns());
    }
    void set_id_window(Duration time, std::uint32_t ids) const {
        detail::run(pelton_topic_set_id_window, get(), time.ns(), ids);
    }
    void reserve(std::uint64_t bytes) const { detail::run(pelton_topic_reserve, get(), bytes); }
    void terminate() const { detail::run(pelton_topic_terminate, get()); }

  private:
    std::uint64_t settle(decltype(pelton_topic_return_dead_letters) *function,
                         const std::string &subscription, const std::optional<std::string> &key,
                         std::optional<Position> position) const {
        std::uint64_t count = 0;
        detail::run(function, get(), detail::c_str(subscription), key ? key->data() : nullptr,
                    key ? key->size() : 0, position ? &*position : nullptr, &count);
        return count;
    }
};

// All partitions of a topic. To receive, open each as the Topic "NAME-partition-N".
class PartitionedTopic
    : public detail::Handle<pelton_partitioned_topic, pelton_partitioned_topic_close> {
  public:
    Sender sender(const ProducerOptions &options = {}) const {
        Sender out;
        Error error;
        detail::check(sender(options, out, error), error);
        return out;
    }
    [[nodiscard]] Status sender(const ProducerOptions &options, Sender &out,
                                Error &error) const noexcept {
        return detail::open_with(detail::by_name(options), out, error,
                                 pelton_sender_open_partitioned, get());
    }
};

// A running engine. Its destructor shuts it down; call `shutdown` to learn whether that was clean.
class Engine : public detail::Handle<pelton_engine, pelton_engine_close> {
  public:
    [[nodiscard]] static Engine open(const std::string &dir, const EngineOptions &options = {}) {
        Engine out;
        Error error;
        detail::check(open(dir, options, out, error), error);
        return out;
    }
    [[nodiscard]] static Status open(const std::string &dir, const EngineOptions &options,
                                     Engine &out, Error &error) noexcept {
        if (!detail::is_c_string(dir, error)) {
            return error.status();
        }
        return detail::open_with(detail::by_name(options), out, error, pelton_engine_open,
                                 dir.c_str());
    }

    [[nodiscard]] static Engine in_memory(const EngineOptions &options = {}) {
        Engine out;
        Error error;
        detail::check(in_memory(options, out, error), error);
        return out;
    }
    [[nodiscard]] static Status in_memory(const EngineOptions &options, Engine &out,
                                          Error &error) noexcept {
        return detail::open_with(detail::by_name(options), out, error,
                                 pelton_engine_open_in_memory);
    }

    Topic topic(const std::string &name, const TopicOptions &options = {}) const {
        Topic out;
        Error error;
        detail::check(topic(name, options, out, error), error);
        return out;
    }
    [[nodiscard]] Status topic(const std::string &name, const TopicOptions &options, Topic &out,
                               Error &error) const noexcept {
        if (!detail::is_c_string(name, error)) {
            return error.status();
        }
        return detail::open_with(detail::by_name(options), out, error, pelton_topic_open, get(),
                                 name.c_str());
    }

    PartitionedTopic partitioned_topic(const std::string &name, std::uint32_t partitions,
                                       const TopicOptions &options = {}) const {
        PartitionedTopic out;
        Error error;
        detail::check(partitioned_topic(name, partitions, options, out, error), error);
        return out;
    }
    [[nodiscard]] Status partitioned_topic(const std::string &name, std::uint32_t partitions,
                                           const TopicOptions &options, PartitionedTopic &out,
                                           Error &error) const noexcept {
        if (!detail::is_c_string(name, error)) {
            return error.status();
        }
        return detail::open_with(detail::by_name(options), out, error,
                                 pelton_partitioned_topic_open, get(), name.c_str(), partitions);
    }

    void shutdown(Duration timeout) const {
        detail::run(pelton_engine_shutdown, get(), timeout.ns());
    }
    [[nodiscard]] Status shutdown(Duration timeout, Error &error) const noexcept {
        return detail::call(error, pelton_engine_shutdown, get(), timeout.ns());
    }

    void delete_topic(const std::string &name) const {
        detail::run(pelton_engine_delete_topic, get(), detail::c_str(name));
    }
    void backup(const std::string &to) const {
        detail::run(pelton_engine_backup, get(), detail::c_str(to));
    }

    [[nodiscard]] Status health(Error &error) const noexcept {
        return detail::call(error, pelton_engine_health, get());
    }
    std::string topics() const { return detail::text(pelton_engine_topics, get()); }
    std::string explain() const { return detail::text(pelton_engine_explain, get()); }
    std::string metrics() const { return detail::text(pelton_engine_metrics, get()); }
};

// Serves an engine to Pulsar clients and over HTTP, until it is destroyed.
class Server : public detail::Handle<pelton_server, pelton_server_close> {
  public:
    [[nodiscard]] static Server start(const Engine &engine, const Options &options) {
        Server out;
        Error error;
        detail::check(start(engine, options, out, error), error);
        return out;
    }
    [[nodiscard]] static Status start(const Engine &engine, const Options &options, Server &out,
                                      Error &error) noexcept {
        return detail::open_with(options, out, error, pelton_server_start, engine.get());
    }

    std::string address(const std::string &listener) const {
        return detail::text(pelton_server_address, get(), detail::c_str(listener));
    }
    void reload() const { detail::run(pelton_server_reload, get()); }
};

} // namespace pelton

#endif // PELTON_HPP
