/* A stand-in for the CUDA runtime and NCCL under PyTorch's CUDA wheel. nccl_pytorch.py builds it, and adds every other
 * function of NVIDIA's libraries as one that only reports success. Unused trailing parameters are left out.
 *
 * Kernels compute nothing, and no data moves between ranks. Only the waiting is modelled, with one queue for all streams:
 *
 *     the program                      the device thread
 *     ncclAllReduce returns at once    counts the collective in memory that the ranks share
 *     cudaStreamSynchronize waits      waits until every rank has counted as many, and then takes the next one
 *
 * If the ranks call different collectives, these never end. The functions stand_in_* inject faults.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

enum { OK, OUT_OF_MEMORY = 2, ECC_ERROR = 214, NOT_READY = 600 };
enum { NCCL_SYSTEM_ERROR = 2, NCCL_REMOTE_ERROR = 6 };
enum { DEVICES_COUNT = 8, MAX_RANKS = 64, MAX_CALLS = 4096, POLL_US = 50000 };
static const size_t MEMORY_BYTES = 16L << 30;

typedef enum { INIT = 1, ALL_REDUCE, BROADCAST, ALL_GATHER, REDUCE_SCATTER } Operation;
typedef struct { char path[128]; } UniqueId;
typedef struct { atomic_char operations[MAX_CALLS][MAX_RANKS]; } SharedCalls;
typedef struct { int size, rank, calls_count; SharedCalls *shared; } Communicator;
typedef struct { Communicator *communicator; Operation operation; } Call;

static Call queue[MAX_CALLS];
static atomic_long queued_count, done_count;
static atomic_int is_aborted, is_hung, is_link_broken, device_error;
static __thread int current_device;

/* Faults */

void stand_in_hang_device(void) { is_hung = 1; }
void stand_in_break_link(void) { is_hung = is_link_broken = 1; }
void stand_in_fail_memory(void) { device_error = ECC_ERROR; }

/* The device's queue */

static void meet_peers(Communicator *communicator, Operation operation) {
    atomic_char *by_rank = communicator->shared->operations[communicator->calls_count++];
    by_rank[communicator->rank] = operation;
    for (int rank = 0; rank < communicator->size; rank++)
        while (by_rank[rank] != operation && !is_aborted) usleep(POLL_US);
}

static void *run_device(void *unused) {
    for (;; done_count++) {
        while (done_count == queued_count || is_hung) usleep(POLL_US);
        meet_peers(queue[done_count].communicator, queue[done_count].operation);
    }
    return NULL;
}

static int enqueue(Communicator *communicator, Operation operation) {
    pthread_t thread;
    if (queued_count == MAX_CALLS - 1) return NCCL_SYSTEM_ERROR;
    queue[queued_count] = (Call){communicator, operation};
    if (queued_count++ == 0) pthread_create(&thread, NULL, run_device, NULL);
    return OK;
}

static int wait_for_calls(long count) {
    while (done_count < count && !device_error) usleep(POLL_US);
    return device_error;
}

/* NCCL */

#define ALIAS(name, original) extern __typeof(original) name __attribute__((alias(#original)))

int ncclGetUniqueId(UniqueId *id) {
    int file = memfd_create("nccl", MFD_CLOEXEC);
    snprintf(id->path, sizeof id->path, "/proc/%d/fd/%d", getpid(), file);
    return ftruncate(file, sizeof(SharedCalls)) ? NCCL_SYSTEM_ERROR : OK;
}

int ncclCommInitRank(Communicator **result, int size, UniqueId id, int rank) {
    int file = open(id.path, O_RDWR);
    SharedCalls *shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    close(file);
    if (shared == MAP_FAILED || size > MAX_RANKS) return NCCL_SYSTEM_ERROR;
    *result = malloc(sizeof **result);
    **result = (Communicator){.size = size, .rank = rank, .shared = shared};
    meet_peers(*result, INIT);
    return OK;
}

int ncclCommGetAsyncError(Communicator *communicator, int *error) {
    *error = is_link_broken && done_count < queued_count ? NCCL_REMOTE_ERROR : OK;
    return OK;
}

int ncclAllReduce(void *from, void *to, size_t count, int type, int reduction, Communicator *communicator) {
    return enqueue(communicator, ALL_REDUCE);
}

int ncclReduceScatter(void *from, void *to, size_t count, int type, int reduction, Communicator *communicator) {
    return enqueue(communicator, REDUCE_SCATTER);
}

int ncclBroadcast(void *from, void *to, size_t count, int type, int root, Communicator *communicator) {
    return enqueue(communicator, BROADCAST);
}

int ncclBcast(void *data, size_t count, int type, int root, Communicator *communicator) {
    return enqueue(communicator, BROADCAST);
}

int ncclAllGather(void *from, void *to, size_t count, int type, Communicator *communicator) {
    return enqueue(communicator, ALL_GATHER);
}

int ncclGetVersion(int *version) { *version = NCCL_VERSION; return OK; }
int ncclCommCount(Communicator *communicator, int *size) { *size = communicator->size; return OK; }
int ncclCommUserRank(Communicator *communicator, int *rank) { *rank = communicator->rank; return OK; }
int ncclCommAbort(void) { is_aborted = 1; return OK; }
const char *ncclGetLastError(void) { return ""; }

const char *ncclGetErrorString(int error) {
    return error == NCCL_REMOTE_ERROR ? "remote process exited or there was a network error" : "unhandled system error";
}

ALIAS(ncclCommInitRankConfig, ncclCommInitRank);
ALIAS(ncclAllReduceConfig, ncclAllReduce);
ALIAS(ncclReduceScatterConfig, ncclReduceScatter);
ALIAS(ncclBroadcastConfig, ncclBroadcast);
ALIAS(ncclAllGatherConfig, ncclAllGather);

/* CUDA's devices and memory */

/* Make every limit 1024. The positions count ints in a cudaDeviceProp of CUDA 12, whose layout CUDA 13 keeps for these. */
int cudaGetDeviceProperties(int *fields) {
    enum { WARP_SIZE = 77, MAJOR = 90, MINOR = 91, FIELDS_COUNT = 175 };
    for (int n = 0; n < FIELDS_COUNT; n++) fields[n] = 1024;
    strcpy((char *)fields, "stand-in");
    fields[WARP_SIZE] = 32;
    fields[MAJOR] = 9;
    fields[MINOR] = 0;
    return OK;
}

int cudaMalloc(void **result, size_t size) {
    if (size > MEMORY_BYTES) return OUT_OF_MEMORY;
    *result = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    return OK;
}

const char *cudaGetErrorString(int error) { return error == ECC_ERROR ? "uncorrectable ECC error encountered" : "unknown error"; }
const char *cudaGetErrorName(int error) { return error == ECC_ERROR ? "cudaErrorECCUncorrectable" : "cudaErrorUnknown"; }
int cudaGetDeviceCount(int *count) { *count = DEVICES_COUNT; return OK; }
int cudaGetDevice(int *device) { *device = current_device; return OK; }
int cudaSetDevice(int device) { current_device = device; return OK; }
int cudaDriverGetVersion(int *version) { *version = 13090; return OK; }
int cudaRuntimeGetVersion(int *version) { *version = 13000; return OK; }
int cudaDeviceGetAttribute(int *value) { *value = 0; return OK; }
int cudaMemGetInfo(size_t *left, size_t *total) { *left = *total = MEMORY_BYTES; return OK; }
int cudaMemcpyAsync(void *to, void *from, size_t size) { memmove(to, from, size); return OK; }
ALIAS(cudaGetDeviceProperties_v2, cudaGetDeviceProperties);
ALIAS(cudaHostAlloc, cudaMalloc);

/* CUDA's streams and events. An event holds the number of calls that were queued before it. */

int cudaEventCreate(long **event) { *event = calloc(1, sizeof **event); return OK; }
int cudaEventRecord(long *event) { *event = queued_count; return OK; }
int cudaEventQuery(long *event) { return device_error ?: done_count < *event ? NOT_READY : OK; }
int cudaEventSynchronize(long *event) { return wait_for_calls(*event); }
int cudaStreamSynchronize(void) { return wait_for_calls(queued_count); }
int cudaStreamIsCapturing(void *stream, int *status) { *status = 0; return OK; }
int cudaDeviceGetStreamPriorityRange(int *least, int *greatest) { *least = 0; *greatest = -3; return OK; }
ALIAS(cudaEventCreateWithFlags, cudaEventCreate);
ALIAS(cudaStreamCreateWithFlags, cudaEventCreate);
ALIAS(cudaStreamCreateWithPriority, cudaEventCreate);
ALIAS(cudaEventRecordWithFlags, cudaEventRecord);
ALIAS(cudaDeviceSynchronize, cudaStreamSynchronize);
ALIAS(cudaStreamGetCaptureInfo, cudaStreamIsCapturing);
ALIAS(cudaStreamGetCaptureInfo_v2, cudaStreamIsCapturing);

/* The driver */

static int succeed(void) { return OK; }
int cuDevicePrimaryCtxGetState(int device, unsigned *flags, int *is_active) { *flags = 0; *is_active = 1; return OK; }
int cuCtxGetCurrent(void **context) { *context = queue; return OK; }
int nvmlDeviceGetCount_v2(int *count) { *count = DEVICES_COUNT; return OK; }
int nvmlDeviceGetComputeRunningProcesses(void *device, unsigned *count) { *count = 0; return OK; }

int cudaGetDriverEntryPoint(char *name, void **function, long flags, int *status) {
    *function = dlsym(RTLD_DEFAULT, name) ?: succeed;
    if (status) *status = OK;
    return OK;
}

int cudaGetDriverEntryPointByVersion(char *name, void **function, int version, long flags, int *status) {
    return cudaGetDriverEntryPoint(name, function, flags, status);
}
