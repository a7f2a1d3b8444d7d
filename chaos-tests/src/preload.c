/*
 * Injects faults between a node and its disk and clock. Loaded with LD_PRELOAD.
 *
 * Disk: records in a ledger which data would survive a power cut, so that a campaign can remove the
 * rest after a kill. The ledger has the length that each file had when a successful sync of it
 * began, the parts of reused log files that were overwritten since, and the names that were
 * created, renamed and removed since the last sync of their folder.
 * A campaign controls the faults through a shared page of numbers: the n-th sync or write fails,
 * syncs are slow, or no space is left.
 *
 * Clock: shifts the wall clock by an offset in the shared page.
 *
 * Affects only files below MERIDIAN_CHAOS_DATA. Makes system calls directly, so it need not look up
 * the functions that it replaces. Writes by C's stdio (the engine's diagnostic LOG), mmap,
 * mkdir and rmdir are not intercepted.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

/* The shared page, 64 bits each; chaos-tests/src/shim.rs has the same list. */
enum slot {
    FAIL_SYNC_IN,  /* the n-th sync from now fails, once; 0: none */
    FAIL_WRITE_IN, /* the same for writes */
    FAIL_IN_FILES, /* files in which the two above count: 0 log, 1 sorted tables, 2 manifest */
    SLOW_SYNC_US,  /* delay of each sync */
    FULL,          /* if not 0, every write fails for lack of space */
    CLOCK_MS,      /* signed; added to the wall clock */
    /* This library writes the slots from here on. */
    LOADED,        /* id of the process that has loaded the library */
    FAILED,        /* number of calls that were made to fail */
    FAILED_AT_NS,  /* time of the first of them, CLOCK_MONOTONIC */
    SLOWED,        /* number of delayed syncs */
    REFUSED,       /* number of writes that failed for lack of space */
    CLOCK_READ,    /* how often the shifted clock was read */
    SLOTS
};

static volatile uint64_t nothing[SLOTS];
static volatile uint64_t *page = nothing;
static int ledger = -1;
static char data[PATH_MAX], saved_links[PATH_MAX];
static size_t data_length;
static volatile bool has_failed;

static uint64_t get(enum slot slot) { return __atomic_load_n(&page[slot], __ATOMIC_RELAXED); }
static void count(enum slot slot) { __atomic_fetch_add(&page[slot], 1, __ATOMIC_RELAXED); }

[[gnu::constructor]] static void load(void) {
    const char *folder = getenv("MERIDIAN_CHAOS_DATA"), *numbers = getenv("MERIDIAN_CHAOS_PAGE");
    const char *notes = getenv("MERIDIAN_CHAOS_LEDGER"), *removed = getenv("MERIDIAN_CHAOS_SAVED_LINKS");
    if (!folder || !numbers || !notes || !removed) return;
    int file = (int)syscall(SYS_openat, AT_FDCWD, numbers, O_RDWR | O_CLOEXEC, 0);
    void *mapped = mmap(nullptr, sizeof nothing, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (mapped == MAP_FAILED) _exit(70);
    syscall(SYS_close, file);
    page = mapped;
    ledger = (int)syscall(SYS_openat, AT_FDCWD, notes, O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600);
    if (ledger < 0) _exit(70);
    snprintf(saved_links, sizeof saved_links, "%s", removed);
    snprintf(data, sizeof data, "%s/", folder);
    data_length = strlen(data);
    __atomic_store_n(&page[LOADED], (uint64_t)getpid(), __ATOMIC_SEQ_CST);
}

static bool is_data(const char *path) {
    return data_length > 0 && path && strncmp(path, data, data_length) == 0;
}

/* Appends a line to the ledger, in one write. Ends the process if that fails, because the campaign
 * would draw wrong conclusions from an incomplete ledger. */
[[gnu::format(printf, 1, 2)]] static void note(const char *format, ...) {
    char line[2 * PATH_MAX + 64];
    va_list arguments;
    va_start(arguments, format);
    int length = vsnprintf(line, sizeof line, format, arguments);
    va_end(arguments);
    int kept = errno;
    if (length <= 0 || (size_t)length >= sizeof line || syscall(SYS_write, ledger, line, length) != length) _exit(70);
    errno = kept;
}

/* Writes the current name of an open file to `path`. Returns false if the file is neither in the
 * data folder nor the folder itself. */
static bool named(int file, char *path) {
    char link[64];
    if (data_length == 0) return false;
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    long length = syscall(SYS_readlinkat, AT_FDCWD, link, path, PATH_MAX - 1);
    if (length <= 0) return false;
    path[length] = 0;
    return is_data(path) || ((size_t)length == data_length - 1 && strncmp(path, data, data_length - 1) == 0);
}

static bool has_extension(const char *path, const char *extension) {
    const char *end = strrchr(path, '.');
    return end && strcmp(end, extension) == 0;
}

static bool is_target(const char *path) {
    const char *name = strrchr(path, '/');
    switch (get(FAIL_IN_FILES)) {
        case 0: return has_extension(path, ".raft") || has_extension(path, ".log");
        case 1: return has_extension(path, ".sst");
        default: return name && strncmp(name, "/MANIFEST", 9) == 0;
    }
}

/* Counts down to the call that must fail. Returns true for that call. */
static bool is_turn(enum slot slot, const char *path) {
    uint64_t left = get(slot);
    if (left == 0 || !is_target(path)) return false;
    while (left > 0 && !__atomic_compare_exchange_n(&page[slot], &left, left - 1, 0, __ATOMIC_SEQ_CST, __ATOMIC_SEQ_CST)) {}
    if (left != 1) return false;
    struct timespec now;
    syscall(SYS_clock_gettime, CLOCK_MONOTONIC, &now);
    if (get(FAILED) == 0)
        __atomic_store_n(&page[FAILED_AT_NS], (uint64_t)now.tv_sec * 1000000000u + (uint64_t)now.tv_nsec, __ATOMIC_SEQ_CST);
    has_failed = true;
    count(FAILED);
    return true;
}

/* An exit handler that is slow after a failed call, as that of RocksDB is during a compaction. */
[[gnu::destructor]] static void delay_exit(void) {
    if (has_failed) sleep(2);
}

/* ---- syncs ---- */

static int synced(long call, int file) {
    char path[PATH_MAX];
    struct stat was;
    if (!named(file, path)) return (int)syscall(call, file);
    if (fstat(file, &was) != 0) return -1;
    if (S_ISDIR(was.st_mode)) note("b %d %s\n", file, path);
    if (is_turn(FAIL_SYNC_IN, path)) { errno = EIO; return -1; }
    uint64_t slow = get(SLOW_SYNC_US);
    if (slow > 0) {
        count(SLOWED);
        struct timespec pause = { (time_t)(slow / 1000000), (long)(slow % 1000000) * 1000 };
        syscall(SYS_clock_nanosleep, CLOCK_MONOTONIC, 0, &pause, nullptr);
    }
    int result = (int)syscall(call, file);
    if (result != 0) return result;
    if (S_ISDIR(was.st_mode)) note("e %d %s\n", file, path);
    else note("s %lld %s\n", (long long)was.st_size, path);
    return 0;
}

int fsync(int file) { return synced(SYS_fsync, file); }
int fdatasync(int file) { return synced(SYS_fdatasync, file); }

/* ---- writes and allocations ---- */

static int refused(int file) {
    char path[PATH_MAX];
    if (data_length == 0) return 0;
    if (get(FULL) == 0 && get(FAIL_WRITE_IN) == 0) return 0;
    if (!named(file, path)) return 0;
    if (get(FULL) != 0) { count(REFUSED); return ENOSPC; }
    return is_turn(FAIL_WRITE_IN, path) ? EIO : 0;
}

ssize_t write(int file, const void *bytes, size_t length) {
    int error = refused(file);
    if (error) { errno = error; return -1; }
    return syscall(SYS_write, file, bytes, length);
}

/* Records a write that replaces other bytes in a log file. */
static void note_overwrite(int file, const void *bytes, size_t length, off64_t at) {
    char path[PATH_MAX];
    if (!named(file, path) || !has_extension(path, ".raft")) return;
    void *old = malloc(length + 1);
    if (!old) _exit(70);
    long found = syscall(SYS_pread64, file, old, length, at);
    if (found > 0 && memcmp(old, bytes, (size_t)found) != 0) note("o %lld %ld %s\n", (long long)at, found, path);
    free(old);
}

ssize_t pwrite64(int file, const void *bytes, size_t length, off64_t at) {
    int error = refused(file);
    if (error) { errno = error; return -1; }
    note_overwrite(file, bytes, length, at);
    return syscall(SYS_pwrite64, file, bytes, length, at);
}

ssize_t pwrite(int file, const void *bytes, size_t length, off_t at) { return pwrite64(file, bytes, length, at); }

ssize_t writev(int file, const struct iovec *parts, int many) {
    int error = refused(file);
    if (error) { errno = error; return -1; }
    return syscall(SYS_writev, file, parts, many);
}

int fallocate64(int file, int mode, off64_t from, off64_t length) {
    if (get(FULL) != 0 && refused(file)) { errno = ENOSPC; return -1; }
    return (int)syscall(SYS_fallocate, file, mode, from, length);
}

int fallocate(int file, int mode, off_t from, off_t length) { return fallocate64(file, mode, from, length); }

/* ---- names ---- */

static int opened(int folder, const char *path, int flags, mode_t mode) {
    if (is_data(path) && (flags & (O_CREAT | O_TRUNC))) {
        int kept = errno;
        if (syscall(SYS_faccessat, AT_FDCWD, path, F_OK) != 0) note("c %s\n", path);
        else if (flags & O_TRUNC) note("t %s\n", path);
        errno = kept;
    }
    return (int)syscall(SYS_openat, folder, path, flags, mode);
}

#define OPEN(folder) \
    mode_t mode = 0; \
    if (flags & (O_CREAT | O_TMPFILE)) { \
        va_list arguments; \
        va_start(arguments, flags); \
        mode = va_arg(arguments, mode_t); \
        va_end(arguments); \
    } \
    return opened(folder, path, flags, mode);

int open(const char *path, int flags, ...) { OPEN(AT_FDCWD) }
int open64(const char *path, int flags, ...) { OPEN(AT_FDCWD) }
int openat(int folder, const char *path, int flags, ...) { OPEN(folder) }
int openat64(int folder, const char *path, int flags, ...) { OPEN(folder) }

/* The new name counts as a new file, which has no data until it is synced under that name. */
int link(const char *from, const char *to) {
    int kept = errno;
    if (is_data(to) && syscall(SYS_faccessat, AT_FDCWD, to, F_OK) != 0) note("c %s\n", to);
    errno = kept;
    return (int)syscall(SYS_linkat, AT_FDCWD, from, AT_FDCWD, to, 0);
}

/* Links the file at `path`, if there is one, into the folder `saved_links`, so that a campaign can
 * restore its name. Returns the number of the change. */
static unsigned long save_link(const char *path) {
    static unsigned long saved;
    unsigned long number = __atomic_add_fetch(&saved, 1, __ATOMIC_SEQ_CST);
    char saved_link[PATH_MAX + 64];
    snprintf(saved_link, sizeof saved_link, "%s/%d-%lu", saved_links, (int)getpid(), number);
    int kept = errno;
    syscall(SYS_linkat, AT_FDCWD, path, AT_FDCWD, saved_link, 0);
    errno = kept;
    return number;
}

/* Cancels the ledger's record of a change that has failed. A change is recorded before it is made,
 * so that a kill cannot come between the change and its record. */
static int done(unsigned long number, long result) {
    if (number > 0 && result != 0) note("f %d-%lu\n", (int)getpid(), number);
    return (int)result;
}

int renameat2(int from_folder, const char *from, int to_folder, const char *to, unsigned flags) {
    unsigned long number = 0;
    if (is_data(from) && is_data(to)) {
        number = save_link(to);
        note("r %d-%lu %s\t%s\n", (int)getpid(), number, from, to);
    }
    return done(number, syscall(SYS_renameat2, from_folder, from, to_folder, to, flags));
}

int renameat(int from_folder, const char *from, int to_folder, const char *to) {
    return renameat2(from_folder, from, to_folder, to, 0);
}

int rename(const char *from, const char *to) { return renameat2(AT_FDCWD, from, AT_FDCWD, to, 0); }

int unlinkat(int folder, const char *path, int flags) {
    unsigned long number = 0;
    if (flags == 0 && is_data(path)) {
        number = save_link(path);
        note("u %d-%lu %s\n", (int)getpid(), number, path);
    }
    return done(number, syscall(SYS_unlinkat, folder, path, flags));
}

int unlink(const char *path) { return unlinkat(AT_FDCWD, path, 0); }

/* ---- the wall clock ---- */

static void move(struct timespec *now) {
    int64_t ms = (int64_t)get(CLOCK_MS);
    if (ms == 0) return;
    count(CLOCK_READ);
    int64_t ns = now->tv_nsec + (ms % 1000) * 1000000;
    now->tv_sec += ms / 1000 + (ns < 0 ? -1 : ns / 1000000000);
    now->tv_nsec = (ns + 1000000000) % 1000000000;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = (int)syscall(SYS_clock_gettime, clock, now);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) move(now);
    return result;
}

int gettimeofday(struct timeval *restrict now, void *restrict) {
    struct timespec exact;
    if (clock_gettime(CLOCK_REALTIME, &exact) != 0) return -1;
    now->tv_sec = exact.tv_sec;
    now->tv_usec = exact.tv_nsec / 1000;
    return 0;
}

time_t time(time_t *now) {
    struct timespec exact;
    if (clock_gettime(CLOCK_REALTIME, &exact) != 0) return (time_t)-1;
    if (now) *now = exact.tv_sec;
    return exact.tv_sec;
}
