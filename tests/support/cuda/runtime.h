// The calls of CUDA's runtime API that CuPy, PyTorch and vLLM make in the tests.
#pragma once

#include <dlfcn.h>

#include <cstdio>

#include "state.h"

constexpr size_t MEMORY_BYTES = 80ul << 30;
constexpr char GPU_NAME[] = "Simulated H100";

// ------------------------------------------------------------------------------------ devices

API int cudaGetLastError() { return SUCCESS; }
API int cudaPeekAtLastError() { return SUCCESS; }
API int cudaDriverGetVersion(int* version) { return *version = 13050, SUCCESS; }
API int cudaGetDeviceCount(int* count) { return *count = GPUS, initialize(); }
API int cudaGetDevice(int* device) { return *device = current_device(), initialize(); }
API int cudaDeviceCanAccessPeer(int* can, int, int) { return *can = 0, SUCCESS; }
API int cudaMemGetInfo(size_t* free, size_t* total) {
    return *free = *total = MEMORY_BYTES, enter();
}

API int cudaSetDevice(int device) {
    if (device < 0 || device >= GPUS) return INVALID_DEVICE;
    thread.device = device;
    if (thread.depth) thread.stack[thread.depth - 1] = device;
    return enter();
}

// The values are those of an H100.
API int cudaDeviceGetAttribute(int* value, int attribute, int) {
    const std::map<int, int> values = {
        {1, 1024},                                   // threads of a block
        {8, 48 << 10},                               // shared memory of a block
        {10, 32},                                    // threads of a warp
        {16, 132},                                   // multiprocessors
        {39, 2048},                                  // threads of a multiprocessor
        {75, 9},                                     // compute capability
        {97, 227 << 10},                             // the most shared memory of a block
        {102, 1},                                    // virtual memory management
        {118, controls.needs_flush ? 0 : 100},  // the ordering of NICs' writes
    };
    *value = values.count(attribute) ? values.at(attribute) : 0;
    return initialize();
}

// The offsets are those of `cudaDeviceProp` in CUDA 13. Up to `major`, CUDA 12 has the same.
API int cudaGetDeviceProperties(char* properties, int) {
    const std::map<int, int> numbers = {
        {296, 48 << 10}, {304, 65536}, {308, 32}, {320, 1024}, {324, 1024}, {328, 1024}, {332, 64},
        {336, 0x7fffffff}, {340, 65535}, {344, 65535}, {360, 9}, {384, 132}, {604, 2048},
    };
    memset(properties, 0, 768);
    strcpy(properties, GPU_NAME);
    memcpy(properties + 288, &MEMORY_BYTES, sizeof MEMORY_BYTES);
    for (const auto& [offset, value] : numbers) memcpy(properties + offset, &value, sizeof value);
    return initialize();
}
API int cudaGetDeviceProperties_v2(char* properties, int device) {
    return cudaGetDeviceProperties(properties, device);
}

API int cudaDeviceGetPCIBusId(char* text, int length, int device) {
    if (device < 0 || device >= GPUS) return INVALID_DEVICE;
    snprintf(text, length, "0000:%02X:00.0", device ? 0x9A : 0x1A);
    return initialize();
}

API int cudaDeviceSynchronize() {
    CHECK(enter_unsafe());
    Lock held(state.lock);
    const std::set<Stream*> streams = state.streams;
    held.unlock();
    for (Stream* stream : streams) {
        if (stream->device == current_device()) CHECK(synchronize(stream));
    }
    return SUCCESS;
}

// ------------------------------------------------------------------------------------ memory

static int allocate(void** address, size_t nbytes, int type) {
    CHECK(enter_unsafe());
    *address = map_memory(nullptr, nbytes + 1, PROT_READ | PROT_WRITE);
    if (*address == MAP_FAILED) return OUT_OF_MEMORY;
    add_range(*address, nbytes + 1, type, current_device());
    return SUCCESS;
}

API int cudaMalloc(void** address, size_t nbytes) { return allocate(address, nbytes, DEVICE); }
API int cudaMallocManaged(void** address, size_t nbytes, unsigned) {
    return allocate(address, nbytes, MANAGED);
}
API int cudaHostAlloc(void** address, size_t nbytes, unsigned) {
    return allocate(address, nbytes, PINNED);
}

API int cudaFree(void* address) {
    CHECK(address ? enter_unsafe() : enter());
    if (const auto range = range_of(address)) {
        remove_range(range.get());
        munmap(range->start, range->nbytes);
    }
    return SUCCESS;
}
API int cudaFreeHost(void* address) { return cudaFree(address); }

API int cudaHostRegister(void* address, size_t nbytes, unsigned) {
    CHECK(enter_unsafe());
    if (controls.refuses_to_pin) return OUT_OF_MEMORY;
    return add_range(address, nbytes, PINNED, current_device()), SUCCESS;
}

API int cudaHostUnregister(void* address) {
    CHECK(enter_unsafe());
    const auto range = range_of(address);
    if (!range) return NOT_REGISTERED;
    return remove_range(range.get()), SUCCESS;
}

struct PointerAttributes {
    int type;
    int device;
    const void* on_device;
    const void* on_host;
};

API int cudaPointerGetAttributes(PointerAttributes* found, const void* address) {
    CHECK(enter());
    const auto range = range_of(address);
    *found = {UNREGISTERED, -2, nullptr, address};
    if (range) *found = {range->type, range->device, address, range->type == DEVICE ? 0 : address};
    return SUCCESS;
}

API int cudaMemsetAsync(void* address, int value, size_t nbytes, void* stream) {
    CHECK(enter());
    const auto range = range_of(address);
    if (!range) return nbytes ? INVALID_VALUE : SUCCESS;
    return defer(stream, [=] {
        if (range->is_mapped) memset(address, value, nbytes);
    });
}

// Pageable memory is read at once, and a copy into it returns only when it is done.
API int cudaMemcpyAsync(void* to, const void* from, size_t nbytes, int, void* stream) {
    CHECK(enter());
    if (controls.ignores_copies) return SUCCESS;
    const auto target = range_of(to), source = range_of(from);
    const auto copy = std::make_shared<std::string>();
    if (!source) copy->assign(static_cast<const char*>(from), nbytes);
    CHECK(defer(stream, [=] {
        if ((!target || target->is_mapped) && (!source || source->is_mapped)) {
            memmove(to, source ? from : copy->data(), nbytes);
        }
    }));
    return target ? SUCCESS : synchronize(stream_of(stream));
}

API int cudaMemcpy(void* to, const void* from, size_t nbytes, int kind) {
    CHECK(cudaMemcpyAsync(to, from, nbytes, kind, nullptr));
    return synchronize(stream_of(nullptr));
}

// ------------------------------------------------------------------------------------ streams

API int cudaStreamCreateWithPriority(Stream** stream, unsigned, int) {
    CHECK(enter());
    *stream = new Stream;
    (*stream)->device = current_device();
    Lock held(state.lock);
    return state.streams.insert(*stream), SUCCESS;
}
API int cudaStreamCreateWithFlags(Stream** stream, unsigned flags) {
    return cudaStreamCreateWithPriority(stream, flags, 0);
}
API int cudaStreamCreate(Stream** stream) { return cudaStreamCreateWithFlags(stream, 0); }
API int cudaDeviceGetStreamPriorityRange(int* least, int* greatest) {
    return *least = 0, *greatest = -5, SUCCESS;
}

// Its work still runs, for the events behind it.
API int cudaStreamDestroy(Stream* stream) {
    CHECK(enter());
    Lock held(state.lock);
    return state.streams.erase(stream) ? SUCCESS : INVALID_HANDLE;
}

API int cudaStreamGetDevice(void* handle, int* device) {
    const Stream* stream = stream_of(handle);
    return stream ? (*device = stream->device, SUCCESS) : INVALID_HANDLE;
}

API int cudaStreamSynchronize(void* handle) {
    CHECK(enter_unsafe());
    return synchronize(stream_of(handle));
}

API int cudaStreamQuery(void* handle) {
    CHECK(enter_unsafe());
    Stream* stream = stream_of(handle);
    return run_until(stream, stream->given, false) ? SUCCESS : NOT_READY;
}

API int cudaEventCreateWithFlags(Event** event, unsigned) {
    CHECK(enter());
    return *event = new Event{current_device()}, SUCCESS;
}

API int cudaEventDestroy(Event* event) { return delete event, enter(); }

API int cudaEventRecord(Event* event, void* handle) {
    CHECK(enter());
    Stream* stream = stream_of(handle);
    if (!stream || stream->device != event->device) return INVALID_HANDLE;
    Lock held(state.lock);
    return *event = {event->device, stream, stream->given, stream->capture}, SUCCESS;
}
API int cudaEventRecordWithFlags(Event* event, void* stream, unsigned) {
    return cudaEventRecord(event, stream);
}

static int await_event(const Event* event, bool may_block) {
    CHECK(enter_unsafe());
    if (event->capture) return event->capture->is_invalid = true, CAPTURED_EVENT;
    return reached(*event, may_block) ? SUCCESS : may_block ? LAUNCH_TIMEOUT : NOT_READY;
}
API int cudaEventQuery(Event* event) { return await_event(event, false); }
API int cudaEventSynchronize(Event* event) { return await_event(event, true); }

API int cudaStreamWaitEvent(void* handle, Event* event, unsigned) {
    const Event recorded = *event;
    if (Stream* stream = stream_of(handle); stream && recorded.capture) {
        return stream->capture = recorded.capture, SUCCESS;
    }
    return give(handle, [recorded](bool may_block) { return reached(recorded, may_block); });
}

// ------------------------------------------------------------------------------------ graphs

API int cudaThreadExchangeStreamCaptureMode(int* mode) {
    return std::swap(*mode, thread.capture_mode), SUCCESS;
}

API int cudaStreamBeginCapture(void* handle, int mode) {
    CHECK(enter());
    Stream* stream = stream_of(handle);
    Lock held(state.lock);
    stream->capture = new Graph{{}, mode, pthread_self()};
    return state.captures.insert(stream->capture), SUCCESS;
}

API int cudaStreamEndCapture(void* handle, Graph** graph) {
    *graph = stream_of(handle)->capture;
    Lock held(state.lock);
    for (Stream* stream : state.streams) {
        if (stream->capture == *graph) stream->capture = nullptr;
    }
    state.captures.erase(*graph);
    return (*graph)->is_invalid ? (*graph = nullptr, CAPTURE_INVALIDATED) : SUCCESS;
}

API int cudaStreamIsCapturing(void* handle, int* status) {
    CHECK(enter());
    const Stream* stream = stream_of(handle);
    if (!stream) return INVALID_HANDLE;
    return *status = stream->capture ? 1 + stream->capture->is_invalid : 0, SUCCESS;
}

API int cudaStreamGetCaptureInfo(void* handle, int* status, Graph** id, Graph** graph) {
    CHECK(cudaStreamIsCapturing(handle, status));
    for (Graph** wanted : {id, graph}) {
        if (wanted) *wanted = stream_of(handle)->capture;
    }
    return SUCCESS;
}

API int cudaGraphGetNodes(Graph* graph, void*, size_t* count) {
    return *count = graph->work.size(), SUCCESS;
}
API int cudaGraphInstantiate(Graph** runnable, Graph* graph) { return *runnable = graph, SUCCESS; }
API int cudaGraphInstantiateWithFlags(Graph** runnable, Graph* graph) {
    return cudaGraphInstantiate(runnable, graph);
}
API int cudaGraphDestroy(Graph*) { return SUCCESS; }
API int cudaGraphExecDestroy(Graph*) { return SUCCESS; }

API int cudaGraphLaunch(Graph* graph, void* stream) {
    for (const Work& work : graph->work) CHECK(give(stream, work));
    return SUCCESS;
}

// ------------------------------------------------------------------------------------ kernels

// The kernels that are compiled into PyTorch and vLLM do nothing.
API int cudaLaunchKernel() { return enter(); }
API int cudaLaunchKernelExC() { return enter(); }
API int cudaFuncSetAttribute() { return enter(); }
API int __cudaLaunchKernel() { return enter(); }
API int __cudaGetKernel(void** kernel, void* function) { return *kernel = function, SUCCESS; }
API int __cudaPushCallConfiguration() { return SUCCESS; }
API int __cudaPopCallConfiguration() { return SUCCESS; }

// ------------------------------------------------------------------------------------ the driver

static int not_simulated() { return NOT_SUPPORTED; }

API int cuGetProcAddress_v2(const char* name, void** function, int, unsigned long, int* found) {
    void* library = dlopen("libcuda.so.1", RTLD_NOW | RTLD_NOLOAD);
    *function = dlsym(library, (std::string(name) + "_v2").c_str());
    if (!*function) *function = dlsym(library, name);
    if (!*function) *function = reinterpret_cast<void*>(not_simulated);
    if (found) *found = 0;
    return SUCCESS;
}

API int cudaGetDriverEntryPointByVersion(const char* name, void** function, int version,
                                         unsigned long flags, int* found) {
    return cuGetProcAddress_v2(name, function, version, flags, found);
}
