/* `bin/python3` of the portable interpreter. It is linked statically, so it starts in any Linux image. It runs the real
 * interpreter with the dynamic loader and the libraries next to it, and never with those of the image:
 *
 *     DIR/bin/python3 ARGS  ->  DIR/lib/ld.so --library-path DIR/lib --argv0 DIR/bin/python3 DIR/libexec/python3 ARGS
 *
 * The libraries in LD_PRELOAD and LD_AUDIT need the image's libc, so these variables get the prefix FFD_HIDDEN_, which
 * `ffd.runner.sidecar.environment` removes again. The rest of the environment is left as it is for the task's program.
 */
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

extern char **environ;

static void hide_preloads(void) {
    for (char **variable = environ; *variable; variable++) {
        if (strncmp(*variable, "LD_PRELOAD=", 11) && strncmp(*variable, "LD_AUDIT=", 9)) continue;
        char *hidden = malloc(sizeof "FFD_HIDDEN_" + strlen(*variable));
        if (hidden) *variable = strcat(strcpy(hidden, "FFD_HIDDEN_"), *variable);
    }
}

int main(int argc, char **argv) {
    static char self[PATH_MAX], root[PATH_MAX], loader[PATH_MAX + 32], libraries[PATH_MAX + 32], python[PATH_MAX + 32];
    if (!realpath("/proc/self/exe", self) && !realpath(argv[0], self)) {
        perror("ffd: cannot find the directory of its Python interpreter");
        return 127;
    }
    strcpy(root, self);
    for (int level = 0; level < 2; level++) {
        char *slash = strrchr(root, '/');
        if (slash) *slash = '\0';
    }
    snprintf(loader, sizeof loader, "%s/lib/ld.so", root);
    snprintf(libraries, sizeof libraries, "%s/lib", root);
    snprintf(python, sizeof python, "%s/libexec/python3", root);

    char *prefix[] = {loader, "--inhibit-cache", "--library-path", libraries, "--argv0", self, python};
    size_t prefix_count = sizeof prefix / sizeof *prefix;
    char **command = calloc(prefix_count + argc, sizeof *command);
    if (command) {
        memcpy(command, prefix, sizeof prefix);
        memcpy(command + prefix_count, argv + 1, (argc - 1) * sizeof *command);
        hide_preloads();
        execv(loader, command);
    }
    perror(loader);
    return 127;
}
