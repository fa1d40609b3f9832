/* Publishes numbers of this program, which cantal-agent reads: a change is one write into memory.
 *
 *     #include "cantal.h"
 *
 *     enum { REQUESTS, QUEUE, LOAD, METRICS };
 *     static const struct cantal_metric table[METRICS] = {
 *         [REQUESTS] = { CANTAL_COUNTER, "web", "requests" },
 *         [QUEUE]    = { CANTAL_LEVEL,   "web", "queue" },
 *         [LOAD]     = { CANTAL_FLOAT,   "web", "load" },
 *     };
 *
 *     cantal_value *metrics = cantal_open(table, METRICS);
 *     metrics[REQUESTS].count++;
 *     metrics[QUEUE].level = -2;
 *     metrics[LOAD].number = 0.75;
 *
 * A histogram tells how values are spread. It has up to 100 bounds, from the least to the greatest:
 *
 *     static const double seconds[] = { 0.01, 0.1, 1 };
 *     static struct cantal_histogram latency = { "web", "latency", seconds, 3, NULL };
 *
 *     cantal_value *metrics = cantal_open_with(table, METRICS, &latency, 1);
 *     cantal_observe(&latency, 0.025);
 *
 * The files are where CANTAL_PATH says; lithos and vagga set it. Without it, or when they cannot be made, the numbers are in memory
 * that nobody reads, so that the program need not care. They are removed when the program returns from main or calls exit.
 *
 * Several processes may have one CANTAL_PATH: each but the first publishes at CANTAL_PATH.PID. A process that is forked calls
 * cantal_open itself, after the fork; what was opened before belongs to its parent. A process opens once: the agent reads one table.
 *
 * These are plain variables. Threads that change the same one need a lock, also around cantal_observe, or
 * __atomic_fetch_add(&metrics[REQUESTS].count, 1, __ATOMIC_RELAXED).
 */
#ifndef CANTAL_H
#define CANTAL_H

#include <fcntl.h>
#include <math.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

enum cantal_kind { CANTAL_COUNTER, CANTAL_LEVEL, CANTAL_FLOAT };

struct cantal_metric {
    enum cantal_kind kind;
    const char *group, *metric;
};

typedef volatile union cantal_number {
    uint64_t count;
    int64_t level;
    double number;
} cantal_value;

struct cantal_histogram {
    const char *group, *metric;
    const double *bounds;
    size_t count;
    cantal_value *buckets; /* NULL until it is published: one for each bound, one for what is above, and the sum */
};

static char cantal_files[3][4096]; /* .tmp, .values, .meta */
static pid_t cantal_owner;

static void cantal_close(void)
{
    /* A child that was forked leaves them to its parent. */
    if (cantal_owner == getpid()) {
        unlink(cantal_files[2]);
        unlink(cantal_files[1]);
    }
}

static void cantal_quote(FILE *file, const char *text)
{
    putc('"', file);
    for (; *text; text++) {
        unsigned char c = (unsigned char)*text;
        if (c == '"' || c == '\\')
            putc('\\', file);
        if (c < 0x20)
            fprintf(file, "\\u%04x", c);
        else
            putc(c, file);
    }
    putc('"', file);
}

/* Opens .tmp and, when it is written, gives it its name: never a description without its values. */
static int cantal_finish(FILE *file, int which)
{
    int failed = ferror(file);
    return fclose(file) || failed || rename(cantal_files[0], cantal_files[which]) ? -1 : 0;
}

static void cantal_name(FILE *file, const char *group, const char *metric)
{
    fputs(": {\"group\": ", file);
    cantal_quote(file, group);
    fputs(", \"metric\": ", file);
    cantal_quote(file, metric);
    fputs("}\n", file);
}

static void cantal_bounds(FILE *file, const struct cantal_histogram *histogram)
{
    fprintf(file, "histogram %zu ", (histogram->count + 2) * sizeof(cantal_value));
    for (size_t i = 0; i < histogram->count; i++) {
        char text[40];
        snprintf(text, sizeof text, "%.17g", histogram->bounds[i]);
        if (i)
            putc(',', file);
        /* Some languages write a comma instead of the point. */
        for (const char *c = text; *c; c++)
            putc(strchr("0123456789+-e", *c) ? *c : '.', file);
    }
}

static int cantal_describe(const struct cantal_metric *table, size_t count,
                           const struct cantal_histogram *histograms, size_t histogram_count)
{
    static const char *const kinds[] = { "counter 8", "level 8 signed", "level 8 float" };
    FILE *file = fopen(cantal_files[0], "wx");
    if (!file)
        return -1;
    for (size_t i = 0; i < count; i++) {
        fputs(kinds[table[i].kind], file);
        cantal_name(file, table[i].group, table[i].metric);
    }
    for (size_t i = 0; i < histogram_count; i++) {
        cantal_bounds(file, &histograms[i]);
        cantal_name(file, histograms[i].group, histograms[i].metric);
    }
    return cantal_finish(file, 2);
}

/* Gives .tmp the name of the values at a path, unless a process that lives publishes there: it holds a lock. */
static int cantal_claim(const char *path)
{
    snprintf(cantal_files[1], sizeof cantal_files[1], "%s.values", path);
    snprintf(cantal_files[2], sizeof cantal_files[2], "%s.meta", path);
    int old = open(cantal_files[1], O_RDONLY | O_CLOEXEC);
    if (old >= 0) {
        struct stat about;
        /* Without a name it has been cleared away by another process already. */
        if (!flock(old, LOCK_EX | LOCK_NB) && !fstat(old, &about) && about.st_nlink) {
            unlink(cantal_files[2]);
            unlink(cantal_files[1]);
        }
        close(old);
    }
    return !link(cantal_files[0], cantal_files[1]);
}

/* Memory of so many bytes, which is a file if it can be. */
static cantal_value *cantal_publish(const struct cantal_metric *table, size_t count,
                                    const struct cantal_histogram *histograms, size_t histogram_count, size_t size)
{
    const char *path = getenv("CANTAL_PATH");
    char own[sizeof cantal_files[0] - 8];
    if (!path || !*path || strlen(path) > sizeof own - 12)
        return (cantal_value *)calloc(1, size);
    snprintf(own, sizeof own, "%s.%d", path, (int)getpid());
    snprintf(cantal_files[0], sizeof cantal_files[0], "%s.tmp", own);
    unlink(cantal_files[0]);
    void *memory = MAP_FAILED;
    /* It stays open, and locked, until the process ends; it is locked before it has its name. */
    int file = open(cantal_files[0], O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0666);
    if (file < 0)
        return (cantal_value *)calloc(1, size);
    flock(file, LOCK_EX | LOCK_NB);
    /* Written, since a hole on a full disk would end the program later. */
    void *zeros = calloc(1, size);
    int is_named = zeros && write(file, zeros, size) == (ssize_t)size && (cantal_claim(path) || cantal_claim(own));
    free(zeros);
    unlink(cantal_files[0]);
    if (is_named) {
        cantal_owner = getpid();
        atexit(cantal_close);
        /* By its last name, under which others find the memory of a process. */
        int named = open(cantal_files[1], O_RDWR | O_CLOEXEC);
        memory = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_SHARED, named, 0);
        close(named);
        if (memory == MAP_FAILED || cantal_describe(table, count, histograms, histogram_count))
            unlink(cantal_files[0]);
    }
    return memory == MAP_FAILED ? (cantal_value *)calloc(1, size) : (cantal_value *)memory;
}

/* Never NULL, but without any memory left. */
static cantal_value *cantal_open_with(const struct cantal_metric *table, size_t count,
                                      struct cantal_histogram *histograms, size_t histogram_count)
{
    size_t all = count;
    for (size_t i = 0; i < histogram_count; i++)
        all += histograms[i].count + 2;
    cantal_value *values = cantal_publish(table, count, histograms, histogram_count, (all ? all : 1) * sizeof(cantal_value));
    cantal_value *next = values + count;
    for (size_t i = 0; i < histogram_count; i++) {
        histograms[i].buckets = next;
        next += histograms[i].count + 2;
    }
    return values;
}

/* The same without histograms. */
static inline cantal_value *cantal_open(const struct cantal_metric *table, size_t count)
{
    return cantal_open_with(table, count, NULL, 0);
}

/* Counts a value at the first bound that is not less. NaN is left out: the sum would never be a number again. */
static inline void cantal_observe(const struct cantal_histogram *histogram, double value)
{
    if (isnan(value))
        return;
    cantal_value *bucket = histogram->buckets, *sum = bucket + histogram->count + 1;
    for (size_t i = 0; i < histogram->count && value > histogram->bounds[i]; i++)
        bucket++;
    /* C++ does not like ++ and += here. */
    bucket->count = bucket->count + 1;
    sum->number = sum->number + value;
}

#endif
