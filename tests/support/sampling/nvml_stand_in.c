/* A stand-in for libnvidia-ml.so.1, with the signatures and return codes of NVIDIA's nvml.h. It reads its devices from
 * the file $STAND_IN_GPUS at every call, one on each line:
 *
 *     UUID  PARENT  PERCENT  BURST  USED_MIB  STATE
 *
 * PARENT is the line of a MIG slice's GPU, or -1. PERCENT is the current utilization, or -1 if that is not supported.
 * The sample buffer alternates between PERCENT and BURST, and is not supported if BURST is -1. STATE is ok, old (no
 * version 2 of the memory call), shared (no memory of its own), hidden (no permission), decodes (its video decoder is
 * 70% busy), hangs, crashes, or one of these faults:
 *
 *     lost    Each reading returns GPU_IS_LOST.
 *     gone    It has no handle, and a search by UUID fails when it reaches this GPU.
 *     reset   Only the performance state returns RESET_REQUIRED. The utilization is not supported.
 *
 * The file $STAND_IN_GPUS.nvml can hold an error code for nvmlInit_v2, and its delay in milliseconds.
 */
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#ifndef NVML_API_VERSION /* With `-include nvml.h`, the compiler compares the signatures with the real ones. */
typedef int nvmlReturn_t, nvmlSamplingType_t, nvmlValueType_t, nvmlPstates_t;
typedef void *nvmlDevice_t;
typedef struct { unsigned gpu, memory; } nvmlUtilization_t;
typedef struct { unsigned long long total, free, used; } nvmlMemory_t;
typedef struct { unsigned version; unsigned long long total, reserved, free, used; } nvmlMemory_v2_t;
typedef struct { unsigned long long timeStamp; union { double dVal; unsigned uiVal; } sampleValue; } nvmlSample_t;
#endif
enum { OK, INVALID = 2, UNSUPPORTED, NO_PERMISSION, NOT_FOUND = 6, NO_DRIVER = 9, LOST = 15, WRONG_VERSION = 25 };
enum { RESET_REQUIRED = 16, UNKNOWN = 999 };
#define MIB (1ull << 20)
#define TOTAL (81920 * MIB)
#define RESERVED (512 * MIB)
#define HANDLE(line) ((void *)((1ull << 40) + (line))) /* A caller that truncates pointers crashes. */
#define DEVICE(handle) (gpus + ((uintptr_t)*(void **)&(handle) - (1ull << 40)))
#define IS(gpu, text) (!strcmp((gpu)->state, text))

static struct gpu { char uuid[96], state[16]; int parent, percent, burst, used_mib; } gpus[64];
static int count;

static int load(void) {
    FILE *file = fopen(getenv("STAND_IN_GPUS"), "r");
    if (!file) return NO_DRIVER;
    struct gpu *g = gpus;
    while (fscanf(file, "%s %d %d %d %d %s", g->uuid, &g->parent, &g->percent, &g->burst, &g->used_mib, g->state) == 6) g++;
    count = g - gpus;
    for (g = gpus; g < gpus + count; g++) { /* The stand-in for CUDA creates this file for a GPU that it uses. */
        char path[4096];
        snprintf(path, sizeof path, "%s.%s", getenv("STAND_IN_GPUS"), g->uuid);
        if (!access(path, F_OK)) g->percent = 95, g->used_mib += 512;
    }
    return fclose(file);
}

static int check(struct gpu *gpu) {
    while (!load() && IS(gpu, "hangs")) usleep(10000);
    if (IS(gpu, "crashes")) _exit(139);
    return IS(gpu, "lost") || IS(gpu, "gone") ? LOST : OK;
}

static int child(int parent, unsigned index, void *device) {
    for (int line = 0; line < count; line++) {
        if (gpus[line].parent != parent || index--) continue;
        *(void **)device = HANDLE(line);
        if (IS(gpus + line, "gone")) return UNKNOWN;
        return IS(gpus + line, "hidden") ? NO_PERMISSION : OK;
    }
    return NOT_FOUND;
}

nvmlReturn_t nvmlInit_v2(void) {
    char path[4096];
    snprintf(path, sizeof path, "%s.nvml", getenv("STAND_IN_GPUS"));
    int error = 0, delay_ms = 0;
    FILE *fault = fopen(path, "r");
    if (fault) fscanf(fault, "%d %d", &error, &delay_ms), fclose(fault);
    usleep(1000 * delay_ms);
    return error ? error : load();
}


nvmlReturn_t nvmlDeviceGetCount_v2(unsigned *found) {
    *found = 0;
    for (int line = 0; line < count; line++) *found += gpus[line].parent < 0;
    return OK;
}

nvmlReturn_t nvmlDeviceGetHandleByIndex_v2(unsigned index, nvmlDevice_t *device) { return child(-1, index, device); }

nvmlReturn_t nvmlDeviceGetMaxMigDeviceCount(nvmlDevice_t device, unsigned *found) {
    *found = DEVICE(device)->percent < 0 ? 7 : 0;
    return OK;
}

nvmlReturn_t nvmlDeviceGetMigDeviceHandleByIndex(nvmlDevice_t device, unsigned index, nvmlDevice_t *slice) {
    return child(DEVICE(device) - gpus, index, slice);
}

nvmlReturn_t nvmlDeviceGetHandleByUUID(const char *uuid, nvmlDevice_t *device) {
    for (int line = 0; line < count; line++) {
        *(void **)device = HANDLE(line);
        if (IS(gpus + line, "gone")) return LOST;
        if (!strcmp(gpus[line].uuid, uuid)) return OK;
    }
    return NOT_FOUND;
}

nvmlReturn_t nvmlDeviceGetUUID(nvmlDevice_t device, char *uuid, unsigned length) {
    snprintf(uuid, length, "%s", DEVICE(device)->uuid);
    return OK;
}

nvmlReturn_t nvmlDeviceGetUtilizationRates(nvmlDevice_t device, nvmlUtilization_t *rates) {
    if (check(DEVICE(device))) return LOST;
    if (DEVICE(device)->percent < 0 || IS(DEVICE(device), "reset")) return UNSUPPORTED;
    *rates = (nvmlUtilization_t){.gpu = DEVICE(device)->percent, .memory = 7};
    return OK;
}

nvmlReturn_t nvmlDeviceGetPerformanceState(nvmlDevice_t device, nvmlPstates_t *state) {
    if (check(DEVICE(device))) return LOST;
    *state = 0;
    return IS(DEVICE(device), "reset") ? RESET_REQUIRED : OK;
}

nvmlReturn_t nvmlDeviceGetDecoderUtilization(nvmlDevice_t device, unsigned *percent, unsigned *period_us) {
    if (IS(DEVICE(device), "lost")) return LOST;
    *percent = IS(DEVICE(device), "decodes") ? 70 : 0, *period_us = 167000;
    return OK;
}

nvmlReturn_t nvmlDeviceGetSamples(nvmlDevice_t device, nvmlSamplingType_t type, unsigned long long seen,
                                  nvmlValueType_t *value_type, unsigned *found, nvmlSample_t *samples) {
    struct gpu *gpu = DEVICE(device);
    if (check(gpu)) return LOST;
    if (type != 1 || *found < 6) return INVALID;
    if (gpu->burst < 0) return UNSUPPORTED;
    for (int index = 0; index < 6; index++) { /* The samples from before the first call show an earlier task. */
        samples[index].timeStamp = (seen ? seen : 1ull << 50) + 1 + index;
        samples[index].sampleValue.uiVal = !seen ? 99 : index % 2 ? gpu->burst : gpu->percent;
    }
    *value_type = 1, *found = 6;
    return OK;
}

nvmlReturn_t nvmlDeviceGetMemoryInfo(nvmlDevice_t device, nvmlMemory_t *memory) {
    if (check(DEVICE(device))) return LOST;
    if (IS(DEVICE(device), "shared")) return UNSUPPORTED;
    unsigned long long used = DEVICE(device)->used_mib * MIB + RESERVED;
    *memory = (nvmlMemory_t){.total = TOTAL, .free = TOTAL - used, .used = used};
    return OK;
}

nvmlReturn_t nvmlDeviceGetMemoryInfo_v2(nvmlDevice_t device, nvmlMemory_v2_t *memory) {
    if (check(DEVICE(device))) return LOST;
    if (memory->version != (sizeof *memory | 2 << 24)) return WRONG_VERSION;
    if (!IS(DEVICE(device), "ok")) return UNSUPPORTED;
    memory->total = TOTAL, memory->reserved = RESERVED, memory->used = DEVICE(device)->used_mib * MIB;
    memory->free = TOTAL - RESERVED - memory->used;
    return OK;
}
