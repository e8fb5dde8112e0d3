/*
 * callcount: counts the calls of functions in running processes, with uprobes.
 *
 *   callcount BINARY PID[,PID...] NAME...
 *
 * NAME is the end of a function's symbol, without Rust's hash. For each line of input, it prints one line
 * with the calls of each NAME so far. Exit status 77: the kernel does not allow uprobes.
 */
#define _GNU_SOURCE
#include <dirent.h>
#include <elf.h>
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/perf_event.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { UNSUPPORTED = 77, MAX_PROBES = 1000 };

static struct probe {
    const char *name;
    int fd;
} probes[MAX_PROBES];
static int probe_count;

static unsigned uprobe_type(void) {
    unsigned type;
    FILE *file = fopen("/sys/bus/event_source/devices/uprobe/type", "r");
    if (!file || fscanf(file, "%u", &type) != 1) errx(UNSUPPORTED, "the kernel has no uprobes");
    fclose(file);
    return type;
}

/* Threads that start later are not counted. */
static void attach(const char *binary, uint64_t offset, const char *name, char *pids) {
    struct perf_event_attr attr = {
        .size = sizeof attr, .type = uprobe_type(), .uprobe_path = (uintptr_t)binary, .probe_offset = offset};
    do {
        char path[64];
        snprintf(path, sizeof path, "/proc/%ld/task", strtol(pids, &pids, 10));
        DIR *threads = opendir(path);
        if (!threads) err(1, "%s", path);
        for (struct dirent *thread; (thread = readdir(threads));) {
            if (thread->d_name[0] == '.') continue;
            int fd = syscall(SYS_perf_event_open, &attr, atoi(thread->d_name), -1, -1, PERF_FLAG_FD_CLOEXEC);
            if (fd < 0 && errno == ESRCH) continue;
            if (fd < 0) err(errno == EACCES || errno == EPERM || errno == ENOSYS ? UNSUPPORTED : 1, "cannot set a uprobe");
            if (probe_count == MAX_PROBES) errx(1, "more than %d probes", MAX_PROBES);
            probes[probe_count++] = (struct probe){.name = name, .fd = fd};
        }
        closedir(threads);
    } while (*pids++ == ',');
}

static int ends_with(const char *text, const char *end) {
    return strlen(text) >= strlen(end) && strcmp(text + strlen(text) - strlen(end), end) == 0;
}

static void attach_all(const char *binary, const char *image, const char *name, char *pids) {
    const Elf64_Ehdr *header = (const void *)image;
    const Elf64_Shdr *sections = (const void *)(image + header->e_shoff);
    char legacy[256], promoted[256];
    /* In the mangling of earlier releases, a hash follows a function's name. Its closures have another segment in between. */
    snprintf(legacy, sizeof legacy, "%zu%s17h", strlen(name), name);
    /* LLVM adds a suffix to a private function that another codegen unit calls. */
    snprintf(promoted, sizeof promoted, "%zu%s.llvm.", strlen(name), name);
    for (const Elf64_Shdr *table = sections; table < sections + header->e_shnum; table++) {
        if (table->sh_type != SHT_SYMTAB) continue;
        const Elf64_Sym *symbols = (const void *)(image + table->sh_offset);
        for (const Elf64_Sym *symbol = symbols; symbol < symbols + table->sh_size / sizeof *symbol; symbol++) {
            const char *text = image + sections[table->sh_link].sh_offset + symbol->st_name;
            if (ELF64_ST_TYPE(symbol->st_info) != STT_FUNC || symbol->st_shndx == SHN_UNDEF) continue;
            if (!ends_with(text, name) && !strstr(text, legacy) && !strstr(text, promoted)) continue;
            const Elf64_Shdr *code = &sections[symbol->st_shndx];
            attach(binary, symbol->st_value - code->sh_addr + code->sh_offset, name, pids);
        }
    }
}

static unsigned long long calls_of(const char *name) {
    uint64_t sum = 0, count;
    for (struct probe *probe = probes; probe < probes + probe_count; probe++) {
        if (probe->name != name) continue;
        if (read(probe->fd, &count, sizeof count) != sizeof count) err(1, "cannot read a counter");
        sum += count;
    }
    return sum;
}

int main(int argc, char **argv) {
    if (argc < 4) errx(2, "usage: callcount BINARY PID[,PID...] NAME...");
    int fd = open(argv[1], O_RDONLY | O_CLOEXEC);
    const char *image = fd < 0 ? MAP_FAILED : mmap(NULL, lseek(fd, 0, SEEK_END), PROT_READ, MAP_PRIVATE, fd, 0);
    if (image == MAP_FAILED) err(1, "%s", argv[1]);
    if (memcmp(image, ELFMAG, SELFMAG) != 0) errx(1, "%s is not an ELF file", argv[1]);
    for (int at = 3; at < argc; at++) attach_all(argv[1], image, argv[at], argv[2]);
    for (char line[16]; fgets(line, sizeof line, stdin); fflush(stdout)) {
        for (int at = 3; at < argc; at++) printf("%llu%c", calls_of(argv[at]), at + 1 < argc ? ' ' : '\n');
    }
    return 0;
}
