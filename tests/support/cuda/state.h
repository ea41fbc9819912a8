// The state of a simulated CUDA with two GPUs: contexts, memory, streams and captures.
//
// Streams defer their work: nothing runs until a thread waits for it or polls an event behind it.
// Code that omits a wait therefore reads or writes the wrong bytes, as it would on a GPU.
#pragma once

#include <pthread.h>
#include <sys/mman.h>

#include <atomic>
#include <chrono>
#include <condition_variable>
#include <cstring>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <set>
#include <string>
#include <vector>

#define API extern "C" __attribute__((visibility("default")))
#define CHECK(call) \
    if (const int failure = (call)) return failure

// The runtime and the driver use the same numbers.
enum Status {
    SUCCESS = 0,
    INVALID_VALUE = 1,
    OUT_OF_MEMORY = 2,
    NOT_INITIALIZED = 3,
    INVALID_DEVICE = 101,
    INVALID_CONTEXT = 201,
    INVALID_HANDLE = 400,
    NOT_READY = 600,
    ILLEGAL_ADDRESS = 700,
    LAUNCH_TIMEOUT = 702,
    NOT_REGISTERED = 713,
    LAUNCH_FAILED = 719,
    NOT_SUPPORTED = 801,
    FORBIDDEN_BY_CAPTURE = 900,
    CAPTURE_INVALIDATED = 901,
    CAPTURED_EVENT = 907,
};
enum MemoryType { UNREGISTERED, PINNED, DEVICE, MANAGED };
enum CaptureMode { GLOBAL, THREAD_LOCAL, RELAXED };

constexpr int GPUS = 2;
constexpr auto WAIT_MAX = std::chrono::seconds(30);
using Lock = std::unique_lock<std::mutex>;

// What tests set and read. `Controls` in library.py has the same fields.
struct Controls {
    std::atomic<int> contexts;  // one bit for each GPU whose primary context exists
    std::atomic<int> forbidden_calls;
    std::atomic<int> flushes;
    std::atomic<int> held_copies;
    int holds_copies;
    int is_broken;
    int refuses_to_pin;
    int ignores_copies;
    int needs_flush;
    int flush_status;
    void (*before_checksums)();
    void (*copied)(const int* blocks, int count);
};

struct Range {
    char* start;
    size_t nbytes;
    int type;
    int device;
    std::atomic<bool> is_mapped{true};
};

// Takes whether it may block, and returns whether it is done.
using Work = std::function<bool(bool)>;

struct Graph {
    std::vector<Work> work;
    int mode;
    pthread_t thread;
    bool is_invalid = false;
};

struct Stream {
    int device;
    std::deque<Work> work;
    long given = 0;
    long done = 0;
    bool is_running = false;
    Graph* capture = nullptr;
};

struct Event {
    int device;
    Stream* stream = nullptr;
    long position = 0;
    Graph* capture = nullptr;
};

// It is never destroyed, because libraries call CUDA while the process exits.
struct State {
    std::mutex lock;
    std::condition_variable changed;
    std::vector<std::shared_ptr<Range>> ranges;
    std::set<Stream*> streams;
    std::set<Graph*> captures;
    Stream legacy[GPUS];
    std::atomic<bool> is_initialized{false};
    bool is_forked = false;
    Controls controls{};

    State() {
        for (int device = 0; device < GPUS; ++device) {
            legacy[device].device = device;
            streams.insert(&legacy[device]);
        }
    }
};

static State& state = *new State;
static Controls& controls = state.controls;

// The GPUs of a thread's context stack, and the runtime's device for when that is empty.
struct Thread {
    int stack[16];
    int depth;
    int device;
    int capture_mode;
};
static thread_local Thread thread;

[[maybe_unused]] static const int fork_handler =
    pthread_atfork(nullptr, nullptr, [] { state.is_forked = state.is_initialized; });

static int initialize() {
    state.is_initialized = true;
    return state.is_forked ? NOT_INITIALIZED : SUCCESS;
}

static int current_device() {
    return thread.depth ? thread.stack[thread.depth - 1] : thread.device;
}

// Nearly every call of the runtime creates the current GPU's context, and binds it to the thread.
static int enter() {
    CHECK(initialize());
    if (!thread.depth) thread.stack[thread.depth++] = thread.device;
    controls.contexts |= 1 << current_device();
    return SUCCESS;
}

// For a call that a capture forbids, such as an allocation or a wait.
static int enter_unsafe() {
    CHECK(enter());
    Lock held(state.lock);
    int status = SUCCESS;
    for (Graph* graph : state.captures) {
        const bool is_own = pthread_equal(graph->thread, pthread_self());
        const bool is_global = graph->mode == GLOBAL && thread.capture_mode == GLOBAL;
        if (is_global || (is_own && graph->mode != RELAXED && thread.capture_mode != RELAXED)) {
            graph->is_invalid = true;
            ++controls.forbidden_calls;
            status = FORBIDDEN_BY_CAPTURE;
        }
    }
    return status;
}

// ------------------------------------------------------------------------------------ memory

static Range* add_range(void* start, size_t nbytes, int type, int device) {
    Lock held(state.lock);
    state.ranges.emplace_back(new Range{static_cast<char*>(start), nbytes, type, device});
    return state.ranges.back().get();
}

static std::shared_ptr<Range> range_of(const void* address) {
    Lock held(state.lock);
    for (auto it = state.ranges.rbegin(); it != state.ranges.rend(); ++it) {
        const size_t offset = static_cast<const char*>(address) - (*it)->start;
        if (offset < (*it)->nbytes) return *it;
    }
    return nullptr;
}

static void remove_range(Range* range) {
    Lock held(state.lock);
    for (auto it = state.ranges.begin(); it != state.ranges.end(); ++it) {
        if (it->get() == range) {
            range->is_mapped = false;
            state.ranges.erase(it);
            return;
        }
    }
}

static void* map_memory(void* address, size_t nbytes, int protection) {
    const int flags = MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE | (address ? MAP_FIXED : 0);
    return mmap(address, nbytes, protection, flags, -1, 0);
}

// ------------------------------------------------------------------------------------ streams

// The handles 0, 1 and 2 name default streams. Returns null for an unknown one.
static Stream* stream_of(void* handle) {
    if (reinterpret_cast<size_t>(handle) <= 2) return &state.legacy[current_device()];
    Lock held(state.lock);
    const auto stream = static_cast<Stream*>(handle);
    return state.streams.count(stream) ? stream : nullptr;
}

static int give(void* handle, Work work) {
    CHECK(enter());
    Stream* stream = stream_of(handle);
    if (!stream) return INVALID_HANDLE;
    Lock held(state.lock);
    if (stream->capture) {
        stream->capture->work.push_back(work);
    } else {
        stream->work.push_back(work);
        ++stream->given;
    }
    return SUCCESS;
}

static int defer(void* handle, std::function<void()> work) {
    return give(handle, [work](bool) { return work(), true; });
}

// Runs a stream's work before `position` on this thread, and returns whether all of it is done.
static bool run_until(Stream* stream, long position, bool may_block) {
    Lock held(state.lock);
    const auto is_free = [&] { return !stream->is_running || stream->done >= position; };
    while (stream->done < position) {
        if (stream->is_running) {
            if (!may_block || !state.changed.wait_for(held, WAIT_MAX, is_free)) return false;
            continue;
        }
        const Work next = stream->work.front();
        stream->is_running = true;
        held.unlock();
        const bool is_done = next(may_block);
        held.lock();
        stream->is_running = false;
        state.changed.notify_all();
        if (!is_done) return false;
        stream->work.pop_front();
        ++stream->done;
    }
    return true;
}

static bool reached(const Event& event, bool may_block) {
    return !event.stream || run_until(event.stream, event.position, may_block);
}

static int synchronize(Stream* stream) {
    if (!stream) return INVALID_HANDLE;
    return run_until(stream, stream->given, true) ? SUCCESS : LAUNCH_TIMEOUT;
}
