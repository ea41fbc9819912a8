// A CUDA that runs on the host: the driver API, Holdfast's kernels, and the controls of tests.
#include HARNESS
#include "runtime.h"

// ------------------------------------------------------------------------------------ contexts

// PyTorch and vLLM link these, and the tests need none of them.
API int cuGetExportTable() { return NOT_SUPPORTED; }
API int cuTensorMapEncodeTiled() { return NOT_SUPPORTED; }
API int cuFuncSetAttribute() { return NOT_SUPPORTED; }
API int cuLaunchKernelEx() { return NOT_SUPPORTED; }

// The handle of a GPU's primary context is its number plus one.
API int cuInit(unsigned) { return initialize(); }
API int cuDriverGetVersion(int* version) { return cudaDriverGetVersion(version); }
API int cuGetErrorName(int, const char** text) { return *text = "CUDA_ERROR_SIMULATED", SUCCESS; }
API int cuGetErrorString(int, const char** text) { return *text = "the device is broken", SUCCESS; }
API int cuThreadExchangeStreamCaptureMode(int* mode) {
    return cudaThreadExchangeStreamCaptureMode(mode);
}

static int check_initialized() { return state.is_initialized ? initialize() : NOT_INITIALIZED; }

API int cuDeviceGetCount(int* count) { return *count = GPUS, check_initialized(); }
API int cuDeviceGet(int* device, int ordinal) {
    CHECK(check_initialized());
    return *device = ordinal, ordinal >= 0 && ordinal < GPUS ? SUCCESS : INVALID_DEVICE;
}
API int cuDeviceGetName(char* name, int length, int) {
    return snprintf(name, length, "%s", GPU_NAME), SUCCESS;
}
API int cuDeviceGetAttribute(int* value, int attribute, int device) {
    return cudaDeviceGetAttribute(value, attribute, device);
}
API int cuDeviceGetPCIBusId(char* text, int length, int device) {
    return cudaDeviceGetPCIBusId(text, length, device);
}

API int cuDevicePrimaryCtxGetState(int device, unsigned* flags, int* is_active) {
    return *flags = 0, *is_active = controls.contexts >> device & 1, check_initialized();
}

API int cuDevicePrimaryCtxRetain(size_t* context, int device) {
    CHECK(check_initialized());
    controls.contexts |= 1 << device;
    return *context = device + 1, SUCCESS;
}

API int cuDevicePrimaryCtxRelease_v2(int) { return check_initialized(); }

API int cuCtxGetCurrent(size_t* context) {
    return *context = thread.depth ? current_device() + 1 : 0, check_initialized();
}

API int cuCtxGetDevice(int* device) {
    return *device = current_device(), thread.depth ? SUCCESS : INVALID_CONTEXT;
}

API int cuCtxPushCurrent_v2(size_t context) {
    CHECK(check_initialized());
    return thread.stack[thread.depth++] = context - 1, SUCCESS;
}

API int cuCtxPopCurrent_v2(size_t* context) {
    if (!thread.depth) return INVALID_CONTEXT;
    return *context = thread.stack[--thread.depth] + 1, SUCCESS;
}

API int cuFlushGPUDirectRDMAWrites(int target, int scope) {
    if (!thread.depth) return INVALID_CONTEXT;
    if (target != 0 || scope != 100) return INVALID_VALUE;
    return ++controls.flushes, controls.flush_status;
}

// ------------------------------------------------------------------------------------ memory

API int cuPointerGetAttribute(int* value, int attribute, void* address) {
    constexpr int DEVICE_ORDINAL = 9;
    CHECK(check_initialized());
    const auto range = range_of(address);
    if (!range || attribute != DEVICE_ORDINAL) return INVALID_VALUE;
    return *value = range->device, SUCCESS;
}

// Virtual memory, as PyTorch's expandable segments and vLLM's sleep mode use it. An access to an
// address that is not mapped ends the process.
API int cuMemGetAllocationGranularity(size_t* nbytes) { return *nbytes = 2 << 20, SUCCESS; }
API int cuMemAddressReserve(void** address, size_t nbytes) {
    return *address = map_memory(nullptr, nbytes, PROT_NONE), SUCCESS;
}
API int cuMemAddressFree(void* address, size_t nbytes) { return munmap(address, nbytes), SUCCESS; }
API int cuMemSetAccess() { return SUCCESS; }
API int cuMemRelease() { return SUCCESS; }

// properties: `CUmemAllocationProp`, whose fourth number is the GPU.
API int cuMemCreate(size_t* handle, size_t, const int* properties) {
    return *handle = properties[3] + 1, SUCCESS;
}

API int cuMemMap(void* address, size_t nbytes, size_t, size_t handle) {
    map_memory(address, nbytes, PROT_READ | PROT_WRITE);
    return add_range(address, nbytes, DEVICE, handle - 1), SUCCESS;
}

API int cuMemUnmap(char* address, size_t nbytes) {
    for (size_t offset = 0; offset < nbytes;) {
        const auto range = range_of(address + offset);
        if (!range) return INVALID_VALUE;
        remove_range(range.get());
        offset += range->nbytes;
    }
    return map_memory(address, nbytes, PROT_NONE), SUCCESS;
}

// ------------------------------------------------------------------------------------ kernels

struct Function {
    std::string name;
    int device;
};

API int cuModuleLoadData(void** module, const void*) {
    CHECK(enter());
    return *module = new char, SUCCESS;
}
API int cuModuleUnload(void*) { return SUCCESS; }
API int cuModuleGetFunction(Function** function, void*, const char* name) {
    return *function = new Function{name, current_device()}, SUCCESS;
}

template <typename Value>
static Value at(void** arguments, int place) {
    Value value;
    memcpy(&value, arguments[place], sizeof value);
    return value;
}

// The harness has one set of thread indices.
static std::mutex& kernel_lock = *new std::mutex;

static void stop_halfway() {
    Lock held(state.lock);
    ++controls.held_copies;
    state.changed.wait_for(held, WAIT_MAX, [] { return !controls.holds_copies; });
    --controls.held_copies;
}

static int launch_copy(unsigned grid, unsigned block, void* stream, void** arguments) {
    const auto tiles = at<Tile*>(arguments, 0);
    const auto moves = at<Moves>(arguments, 2);
    const auto staging = at<char*>(arguments, 4);
    const auto slot_bytes = at<long long>(arguments, 5);
    const int tile_count = at<int>(arguments, 1), count = at<int>(arguments, 3);
    const int into_pages = at<int>(arguments, 6);
    const auto range = range_of(staging);
    if (controls.is_broken) return LAUNCH_FAILED;
    if (!range || range->type != PINNED || !range_of(tiles)) return ILLEGAL_ADDRESS;
    const auto copy = [=](int first, int end) {
        Moves some;
        memcpy(some.block, moves.block + first, (end - first) * sizeof(int));
        memcpy(some.slot, moves.slot + first, (end - first) * sizeof(int));
        Lock held(kernel_lock);
        // A GPU refuses words that are not aligned.
        const int n = end - first;
        if (!run(grid, block, tiles, tile_count, &some, n, staging, slot_bytes, into_pages)) {
            abort();
        }
    };
    return defer(stream, [=] {
        copy(0, count / 2);
        if (controls.holds_copies) stop_halfway();
        copy(count / 2, count);
        if (const auto copied = controls.copied) copied(moves.block, count);
    });
}

static int launch_sum(unsigned grid, unsigned block, void* stream, void** arguments) {
    const auto tiles = at<Tile*>(arguments, 0);
    const auto moves = at<Moves>(arguments, 2);
    const int tile_count = at<int>(arguments, 1), count = at<int>(arguments, 3);
    const auto steps = at<unsigned*>(arguments, 4), factors = at<unsigned*>(arguments, 5);
    const auto sums = at<unsigned*>(arguments, 6);
    return defer(stream, [=] {
        if (const auto before = controls.before_checksums) before();
        Lock held(kernel_lock);
        run_sum(grid, block, tiles, tile_count, &moves, count, steps, factors, sums);
    });
}

// CuPy's kernel for `ndarray.fill`, of a contiguous array of bytes.
static int launch_fill(void* stream, void** arguments) {
    struct Array {
        char* data;
        size_t size;
    };
    const auto array = at<Array>(arguments, 1);
    return cudaMemsetAsync(array.data, at<char>(arguments, 0), array.size, stream);
}

API int cuLaunchKernel(Function* function, unsigned grid, unsigned, unsigned, unsigned block,
                       unsigned, unsigned, unsigned, void* stream, void** arguments, void**) {
    CHECK(enter());
    const Stream* found = stream_of(stream);
    if (!found || found->device != function->device || found->device != current_device()) {
        return INVALID_HANDLE;
    }
    if (function->name == "paged_copy") return launch_copy(grid, block, stream, arguments);
    if (function->name == "paged_sum") return launch_sum(grid, block, stream, arguments);
    if (function->name.find("cupy_fill") == 0) return launch_fill(stream, arguments);
    return NOT_SUPPORTED;
}

// ------------------------------------------------------------------------------------ for tests

API Controls* simControls() { return &controls; }
API int simCaptureMode() { return thread.capture_mode; }

// Makes host memory count as the current GPU's.
API Range* simAdopt(void* address, size_t nbytes) {
    return enter() ? nullptr : add_range(address, nbytes, DEVICE, current_device());
}
API void simForget(Range* range) { remove_range(range); }

// Writes the address and size of each pinned range into `found`, and returns their number.
API int simPinned(size_t* found, int count_max) {
    Lock held(state.lock);
    int count = 0;
    for (const auto& range : state.ranges) {
        if (range->type == PINNED && count < count_max) {
            found[2 * count] = reinterpret_cast<size_t>(range->start);
            found[2 * count++ + 1] = range->nbytes;
        }
    }
    return count;
}

// Gives a stream work that lasts until the returned flag is set with `simSet`.
API int* simHold(void* stream) {
    int* is_open = new int(0);
    give(stream, [is_open](bool may_block) {
        Lock held(state.lock);
        const auto limit = may_block ? WAIT_MAX : std::chrono::seconds(0);
        return state.changed.wait_for(held, limit, [is_open] { return *is_open != 0; });
    });
    return is_open;
}

API void simSet(int* flag, int value) {
    Lock held(state.lock);
    *flag = value;
    state.changed.notify_all();
}
