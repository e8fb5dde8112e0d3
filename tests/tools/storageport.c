/*
 * storageport: a library for LD_PRELOAD that gives each local pool its own port on a storage network.
 *
 * A process that has "/pools/pool-N/" in an argument gets STORAGEPORT_N as its BALLAST_STORAGE_PROXY.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static const char PREFIX[] = "/pools/pool-";

__attribute__((constructor)) static void attach(int argc, char **argv) {
    const char *found = NULL;
    for (int at = 0; at < argc && !found; at++)
        found = strstr(argv[at], PREFIX);
    if (!found)
        return;
    char name[40];
    snprintf(name, sizeof name, "STORAGEPORT_%lu", strtoul(found + strlen(PREFIX), NULL, 10));
    const char *port = getenv(name);
    if (!port || setenv("BALLAST_STORAGE_PROXY", port, 1))
        abort();
}
