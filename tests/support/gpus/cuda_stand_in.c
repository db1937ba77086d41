/* A stand-in for libcuda.so.1, which reads the same devices as nvml_stand_in.c. It selects them as CUDA's manual says.
 * It skips faulty GPUs. Its default order is by bus, or the reverse if the file DEVICES_FILE.reversed exists.
 * Its device memory holds one byte. Writing to it creates the file that makes the GPU look busy to NVML.
 * The file DEVICES_FILE.cuda can hold an error code for cuInit, and its delay in milliseconds. On Slurm, the file
 * DEVICES_FILE.cuda.NODE does so for one node.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { OK, NO_DEVICE = 100, MAX_GPUS = 64 };
static char working[MAX_GPUS][96], *visible[MAX_GPUS], *current;
static int visible_count;
static unsigned char memory;

int cuInit(unsigned flags) {
    char path[4096];
    snprintf(path, sizeof path, "%s.cuda.%s", DEVICES_FILE, getenv("SLURMD_NODENAME") ?: "");
    int error = 0, delay_ms = 0;
    FILE *fault = fopen(access(path, F_OK) ? DEVICES_FILE ".cuda" : path, "r");
    if (fault) fscanf(fault, "%d %d", &error, &delay_ms), fclose(fault);
    usleep(1000 * delay_ms);
    if (error) return error;

    char state[16], *ordered[MAX_GPUS], *order = getenv("CUDA_DEVICE_ORDER"), *list = getenv("CUDA_VISIBLE_DEVICES");
    int count = 0, is_by_bus = (order && !strcmp(order, "PCI_BUS_ID")) || access(DEVICES_FILE ".reversed", F_OK);
    FILE *file = fopen(DEVICES_FILE, "r");
    while (fscanf(file, "%95s %*d %*d %*d %*d %15s", working[count], state) == 2) count += !strstr("lost gone reset", state);
    fclose(file);
    for (int n = 0; n < count; n++) visible[n] = ordered[n] = working[is_by_bus ? n : count - 1 - n];

    visible_count = list ? 0 : count;
    for (char *entry = list ? strtok(strdup(list), ",") : NULL; entry; entry = strtok(NULL, ",")) {
        int number = count;
        sscanf(entry, "%d", &number);
        for (int n = 0; n < count; n++) if (!strcmp(entry, ordered[n])) number = n;
        if (number < 0 || number >= count) break;
        visible[visible_count++] = ordered[number];
    }
    return visible_count ? OK : NO_DEVICE;
}

int cuDeviceGetUuid(unsigned char *bytes, int device) {
    char *text = visible[device] + strlen("GPU-");
    for (int n = 0; n < 16; n++, text += 2) {
        if (*text == '-') text++;
        sscanf(text, "%2hhx", bytes + n);
    }
    return OK;
}

int cuMemsetD8_v2(unsigned long long address, unsigned char value, size_t size) {
    char path[4096];
    snprintf(path, sizeof path, "%s.%s", DEVICES_FILE, current);
    memory = value;
    return fclose(fopen(path, "w"));
}

int cuGetErrorString(int error, const char **text) { *text = "injected fault"; return OK; }
int cuDeviceGetCount(int *count) { *count = visible_count; return OK; }
int cuDeviceGet(int *device, int number) { *device = number; return OK; }
int cuDevicePrimaryCtxRetain(void **context, int device) { *context = visible[device]; return OK; }
int cuCtxSetCurrent(void *context) { current = context; return OK; }
int cuCtxSynchronize(void) { usleep(50000); return OK; }
int cuMemAlloc_v2(unsigned long long *address, size_t size) { *address = 1; return OK; }
int cuMemcpyDtoH_v2(void *to, unsigned long long address, size_t size) { memset(to, memory, size); return OK; }
