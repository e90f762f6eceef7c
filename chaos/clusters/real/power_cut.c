/* Keeps a copy of what is on the disk, for each file that a process writes.

SIGKILL ends a process, but the kernel keeps what it wrote in the page cache, so that a store which
never syncs loses nothing. A power cut would lose it. This library, loaded with LD_PRELOAD, records
what a power cut leaves. For each file under $UNSYNCED_DATA that the process opens for writing, the
directory $UNSYNCED_COPIES has a copy that changes only when the process syncs. Once the process is
dead, `power_cut.py` writes the copies back into the files.

Why a copy is what would be on the disk:

 1. It is made when the file is first opened for writing, before the process can change the file.
    What the file holds then counts as synced. If an earlier process left a copy, that one is used,
    and the whole file counts as changed.
 2. A write, a truncation or a hole changes the file and not the copy, and its range is noted in
    memory. So the copy differs from the file only in noted ranges, and in its size. A file that
    grows without being written gains zeros, and so does a copy.
 3. A sync copies the noted ranges and the size. By 2, the copy is then equal to the file.
 4. A write through O_SYNC, O_DSYNC or their RWF_ flags copies its own bytes, and no others. This is
    right between unsynced writes too: their ranges stay noted. LMDB writes its meta page like that.
 5. All this is done before the call returns to the process. So what the process knows to be synced
    is in the copy. A kill within a sync leaves the copy with a part of it, as on a disk.
 6. The notes end with the process, and the copy does not need them.

One lock guards notes and copies. It is held during a write, because the range of a write at the
current position is known only afterwards. It is not held while fsync waits for the real disk.

The library knows a file by its device and inode number. It keeps a descriptor of its own for each
and never closes it. Otherwise the number could be given to another file, and the process would lose
its locks on the file, which the close of any descriptor releases (fcntl).
*/

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

_Static_assert(sizeof(off_t) == 8 && sizeof(long) == 8, "a 64-bit system");

enum { RANGES_MAX = 1024 };
#define END INT64_MAX

struct range {
    off_t from, to;
};

struct file {
    struct file *next;
    dev_t device;
    ino_t inode;
    char name[64];  // of the copy
    int own;        // the library's descriptor of the file
    int copy;       // and of the copy
    int count;
    struct range unsynced[RANGES_MAX];
};

static const char *data;  // the directory whose files are watched; NULL for none
static int copies;        // the directory with the copies
static struct file *files;
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

/* Without its copies the roll-back would be wrong, so the process ends if one cannot be kept. */
static void die(const char *what)
{
    dprintf(STDERR_FILENO, "unsynced: cannot %s: %s\n", what, strerror(errno));
    _exit(1);
}

__attribute__((constructor)) static void start(void)
{
    const char *directory = getenv("UNSYNCED_COPIES");
    if (directory == NULL)
        return;
    copies = syscall(SYS_openat, AT_FDCWD, directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC, 0);
    if (copies < 0)
        die("open $UNSYNCED_COPIES");
    data = getenv("UNSYNCED_DATA");
}

// ---- copies; the caller holds the lock

static void copy(struct file *file, off_t from, off_t to)
{
    static char bytes[1 << 16];
    while (from < to) {
        size_t room = to - from < (off_t)sizeof bytes ? (size_t)(to - from) : sizeof bytes;
        ssize_t size = pread(file->own, bytes, room, from);
        if (size < 0)
            die("read a file");
        if (size == 0)
            return;
        if (syscall(SYS_pwrite64, file->copy, bytes, size, from) != size)
            die("write a copy");
        from += size;
    }
}

static void note(struct file *file, off_t from, off_t to)
{
    struct range *last = file->count > 0 ? &file->unsynced[file->count - 1] : NULL;
    if (last != NULL && from <= last->to && to >= last->from) {  // as when a file is appended to
        last->from = from < last->from ? from : last->from;
        last->to = to > last->to ? to : last->to;
    } else if (file->count < RANGES_MAX) {
        file->unsynced[file->count++] = (struct range){from, to};
    } else {
        file->unsynced[0] = (struct range){0, END};
        file->count = 1;
    }
}

static void sync_copy(struct file *file)
{
    struct stat now;
    for (int i = 0; i < file->count; i++)
        copy(file, file->unsynced[i].from, file->unsynced[i].to);
    file->count = 0;
    if (fstat(file->own, &now) < 0 || syscall(SYS_ftruncate, file->copy, now.st_size) < 0)
        die("give a copy its size");
}

// ---- which files are watched

/* The watched file behind a descriptor, or NULL. Takes no lock: every write on a socket asks. */
static struct file *find(int fd)
{
    struct stat now;
    struct file *file = __atomic_load_n(&files, __ATOMIC_ACQUIRE);
    if (file == NULL || fstat(fd, &now) < 0 || !S_ISREG(now.st_mode))
        return NULL;
    while (file != NULL && (file->inode != now.st_ino || file->device != now.st_dev))
        file = file->next;
    return file;
}

/* Whether the copy is of an earlier file that had the same inode number. */
static int is_of_another(const struct file *file)
{
    struct statx now, copied;
    if (statx(file->own, "", AT_EMPTY_PATH, STATX_BTIME, &now) < 0
        || statx(file->copy, "", AT_EMPTY_PATH, STATX_BTIME, &copied) < 0)
        die("look at a file");
    if (!(now.stx_mask & copied.stx_mask & STATX_BTIME))
        return 0;
    if (now.stx_btime.tv_sec != copied.stx_btime.tv_sec)
        return now.stx_btime.tv_sec > copied.stx_btime.tv_sec;
    return now.stx_btime.tv_nsec > copied.stx_btime.tv_nsec;
}

static void add(const char *link, const struct stat *now)
{
    struct file *file = calloc(1, sizeof *file);
    if (file == NULL)
        die("watch a file");
    file->device = now->st_dev;
    file->inode = now->st_ino;
    file->own = syscall(SYS_openat, AT_FDCWD, link, O_RDONLY | O_CLOEXEC, 0);
    if (file->own < 0)
        die("open a file");
    snprintf(file->name, sizeof file->name, "%ju-%ju", (uintmax_t)now->st_dev,
             (uintmax_t)now->st_ino);
    file->copy = syscall(SYS_openat, copies, file->name, O_RDWR | O_CLOEXEC, 0);
    if (file->copy >= 0 && !is_of_another(file)) {
        note(file, 0, END);
    } else {
        char new[sizeof file->name + 4];
        snprintf(new, sizeof new, "%s.new", file->name);
        file->copy = syscall(SYS_openat, copies, new, O_RDWR | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
        if (file->copy < 0)
            die("make a copy");
        copy(file, 0, END);
        if (renameat(copies, new, copies, file->name) < 0)
            die("name a copy");
    }
    file->next = files;
    __atomic_store_n(&files, file, __ATOMIC_RELEASE);
}

/* Watch the file behind a descriptor from now on, if it is under the data directory. */
static void watch(int fd)
{
    char link[32], path[PATH_MAX];
    struct stat now;
    if (data == NULL)
        return;
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, sizeof path - 1);
    size_t prefix = strlen(data);
    if (length <= (ssize_t)prefix || memcmp(path, data, prefix) != 0 || path[prefix] != '/')
        return;
    pthread_mutex_lock(&lock);
    if (find(fd) == NULL && fstat(fd, &now) == 0 && S_ISREG(now.st_mode))
        add(link, &now);
    pthread_mutex_unlock(&lock);
}

// ---- what each call does before and after the real one

/* Before a change: the watched file with the lock taken, or NULL. */
static struct file *claim(int fd)
{
    struct file *file = find(fd);
    if (file != NULL)
        pthread_mutex_lock(&lock);
    return file;
}

static struct file *claim_named(int directory, const char *path)
{
    int fd = syscall(SYS_openat, directory, path, O_PATH | O_CLOEXEC, 0);
    if (fd < 0)
        return NULL;
    watch(fd);
    struct file *file = claim(fd);
    syscall(SYS_close, fd);
    return file;
}

/* After a change of anything from an offset on. */
static long changed(struct file *file, off_t from, long result)
{
    if (file == NULL)
        return result;
    if (result >= 0)
        note(file, from, END);
    pthread_mutex_unlock(&lock);
    return result;
}

/* After a write of `done` bytes at an offset, or at the current position if that is negative. */
static ssize_t wrote(struct file *file, int fd, off_t from, int how, ssize_t done)
{
    if (file == NULL)
        return done;
    if (done > 0) {
        int flags = fcntl(fd, F_GETFL);
        if (flags & O_APPEND || how & RWF_APPEND)
            from = lseek(file->own, 0, SEEK_END) - done;
        else if (from < 0)
            from = lseek(fd, 0, SEEK_CUR) - done;
        if (flags & O_DSYNC || how & (RWF_DSYNC | RWF_SYNC))  // O_SYNC has the bit of O_DSYNC
            copy(file, from, from + done);
        else
            note(file, from, from + done);
    }
    pthread_mutex_unlock(&lock);
    return done;
}

/* Before the real sync: it then flushes at least what is in the copy. */
static void sync_one(int fd)
{
    struct file *file = claim(fd);
    if (file != NULL) {
        sync_copy(file);
        pthread_mutex_unlock(&lock);
    }
}

static void sync_all(void)
{
    pthread_mutex_lock(&lock);
    for (struct file *file = files; file != NULL; file = file->next)
        sync_copy(file);
    pthread_mutex_unlock(&lock);
}

static int open_at(int directory, const char *path, int flags, mode_t mode)
{
    struct file *cut = flags & O_TRUNC ? claim_named(directory, path) : NULL;
    int fd = changed(cut, 0, syscall(SYS_openat, directory, path, flags, mode));
    if (fd >= 0 && (flags & O_ACCMODE) != O_RDONLY)
        watch(fd);
    return fd;
}

// ---- the calls, as in the C library

#define MODE_AFTER_FLAGS                                               \
    mode_t mode = 0;                                                   \
    if (flags & O_CREAT || (flags & O_TMPFILE) == O_TMPFILE) {         \
        va_list rest;                                                  \
        va_start(rest, flags);                                         \
        mode = va_arg(rest, mode_t);                                   \
        va_end(rest);                                                  \
    }

int open(const char *path, int flags, ...)
{
    MODE_AFTER_FLAGS
    return open_at(AT_FDCWD, path, flags, mode);
}

int openat(int directory, const char *path, int flags, ...)
{
    MODE_AFTER_FLAGS
    return open_at(directory, path, flags, mode);
}

int creat(const char *path, mode_t mode)
{
    return open_at(AT_FDCWD, path, O_CREAT | O_WRONLY | O_TRUNC, mode);
}

ssize_t write(int fd, const void *bytes, size_t size)
{
    struct file *file = claim(fd);
    return wrote(file, fd, -1, 0, syscall(SYS_write, fd, bytes, size));
}

ssize_t pwrite(int fd, const void *bytes, size_t size, off_t offset)
{
    struct file *file = claim(fd);
    return wrote(file, fd, offset, 0, syscall(SYS_pwrite64, fd, bytes, size, offset));
}

ssize_t writev(int fd, const struct iovec *parts, int count)
{
    struct file *file = claim(fd);
    return wrote(file, fd, -1, 0, syscall(SYS_writev, fd, parts, count));
}

ssize_t pwritev(int fd, const struct iovec *parts, int count, off_t offset)
{
    struct file *file = claim(fd);
    return wrote(file, fd, offset, 0, syscall(SYS_pwritev, fd, parts, count, offset, 0));
}

ssize_t pwritev2(int fd, const struct iovec *parts, int count, off_t offset, int how)
{
    struct file *file = claim(fd);
    return wrote(file, fd, offset, how, syscall(SYS_pwritev2, fd, parts, count, offset, 0, how));
}

ssize_t sendfile(int to, int from, off_t *offset, size_t size)
{
    struct file *file = claim(to);
    return wrote(file, to, -1, 0, syscall(SYS_sendfile, to, from, offset, size));
}

ssize_t copy_file_range(int from, off_t *from_offset, int to, off_t *offset, size_t size,
                        unsigned flags)
{
    struct file *file = claim(to);
    off_t at = offset == NULL ? -1 : *offset;
    return wrote(file, to, at, 0,
                 syscall(SYS_copy_file_range, from, from_offset, to, offset, size, flags));
}

int ftruncate(int fd, off_t size)
{
    struct file *file = claim(fd);
    return changed(file, size, syscall(SYS_ftruncate, fd, size));
}

int truncate(const char *path, off_t size)
{
    struct file *file = claim_named(AT_FDCWD, path);
    return changed(file, size, syscall(SYS_truncate, path, size));
}

/* Also for the modes that punch holes. `posix_fallocate` only adds zeros, which a sync sees. */
int fallocate(int fd, int mode, off_t offset, off_t size)
{
    struct file *file = claim(fd);
    return changed(file, offset, syscall(SYS_fallocate, fd, mode, offset, size));
}

int fsync(int fd)
{
    sync_one(fd);
    return syscall(SYS_fsync, fd);
}

int fdatasync(int fd)
{
    sync_one(fd);
    return syscall(SYS_fdatasync, fd);
}

int syncfs(int fd)
{
    sync_all();
    return syscall(SYS_syncfs, fd);
}

void sync(void)
{
    sync_all();
    syscall(SYS_sync);
}

/* Changes through a map cannot be seen, so a file that is mapped to be written loses its copy. */
void *mmap(void *address, size_t size, int protection, int flags, int fd, off_t offset)
{
    void *map = (void *)syscall(SYS_mmap, address, size, protection, flags, fd, offset);
    if (map != MAP_FAILED && protection & PROT_WRITE && flags & MAP_SHARED
        && !(flags & MAP_ANONYMOUS)) {
        struct file *file = claim(fd);
        if (file != NULL) {
            unlinkat(copies, file->name, 0);
            pthread_mutex_unlock(&lock);
        }
    }
    return map;
}

// On a 64-bit system these are the same functions.
#define ALSO(name) __attribute__((alias(name)))
int open64(const char *, int, ...) ALSO("open");
int openat64(int, const char *, int, ...) ALSO("openat");
int creat64(const char *, mode_t) ALSO("creat");
ssize_t pwrite64(int, const void *, size_t, off_t) ALSO("pwrite");
ssize_t pwritev64(int, const struct iovec *, int, off_t) ALSO("pwritev");
ssize_t pwritev64v2(int, const struct iovec *, int, off_t, int) ALSO("pwritev2");
ssize_t sendfile64(int, int, off_t *, size_t) ALSO("sendfile");
int ftruncate64(int, off_t) ALSO("ftruncate");
int truncate64(const char *, off_t) ALSO("truncate");
int fallocate64(int, int, off_t, off_t) ALSO("fallocate");
void *mmap64(void *, size_t, int, int, int, off_t) ALSO("mmap");

// What a program calls that was built with _FORTIFY_SOURCE.
int __open_2(const char *, int, ...) ALSO("open");
int __open64_2(const char *, int, ...) ALSO("open");
int __openat_2(int, const char *, int, ...) ALSO("openat");
int __openat64_2(int, const char *, int, ...) ALSO("openat");
