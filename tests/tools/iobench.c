/*
 * iobench: measures one pattern of I/O on iSCSI or NVMe/TCP units, through one session each, and prints one line of JSON.
 *
 *   iobench --url URL --rw read|write|randread|randwrite|randrw [--bs 4k] [--depth 1] [--seconds 5]
 *           [--span 1G] [--warm 0.5] [--sync none|each|fua] [--pids PID,PID...] [--seed N]
 *   iobench --url URL --prefill [--span 1G]        writes the span once, front to back
 *   --ops N instead of --seconds: exactly so many commands, none before (for counting bytes)
 *
 * --url (see initiator.h) may be repeated. --depth is then the total, divided among the units, with at least one command each.
 * --rw randrw: random I/O with 70% reads. "total_ops" counts the commands of the warm-up too; "ops" does not.
 * --rate N: starts N commands per second, evenly spaced and up to --depth at once. Latency counts from the time due.
 * --sync each: a SYNCHRONIZE CACHE(10) or Flush after every write, in the same slot; the latency is that of the pair.
 * --sync fua: every write carries FUA. The target's CPU time and disk bytes are those of --pids (/proc/PID/stat, io).
 * Each write is incompressible, but differs little from its slot's previous one. --unique: every byte is new.
 * Exit status 0: no command failed and no connection was lost.
 */
#define _GNU_SOURCE
#include "initiator.h"

#include <getopt.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/timerfd.h>
#include <unistd.h>

#define MAX_DEPTH 256u
#define MAX_UNITS 64u
#define MAX_PIDS 128u
#define MIXED_READ_PERCENT 70u

/* Latencies in buckets of 1/64 of a power of two: percentiles are right to 1.6 per cent. */
#define STEPS 64u
#define BUCKETS (64u * STEPS)

struct unit {
	struct initiator session;
	uint64_t position; /* of the next sequential command, in blocks of --bs */
};

struct slot {
	struct io io;
	struct unit *unit;
	bool busy;
	uint64_t begun;
};

struct cost {
	double client, servers; /* seconds of CPU */
	uint64_t written, read; /* bytes that the servers sent to and fetched from their disks */
};

static struct {
	uint64_t bs, span, seed, ops;
	unsigned depth, pids, units;
	int pid[MAX_PIDS];
	double seconds, warm, rate;
	bool random, write, mixed, sync_each, fua, prefill, unique;
} options = { .bs = 4096, .span = 1ull << 30, .seed = 1, .depth = 1, .seconds = 5, .warm = 0.5 };

static struct unit units[MAX_UNITS];
static struct slot slots[MAX_DEPTH];
static uint64_t buckets[BUCKETS], completed, measured, latency_sum, latency_max, issued, random_state, errors;
static unsigned in_flight;
static bool measuring;
static int timer = -1; /* with --rate: readable when the next command is due */

static unsigned bucket(uint64_t value)
{
	unsigned exponent;

	if (value < STEPS)
		return (unsigned)value;
	exponent = 63u - (unsigned)__builtin_clzll(value);
	return (exponent - 5) * STEPS + (unsigned)(value >> (exponent - 6) & (STEPS - 1));
}

static uint64_t bucket_start(unsigned index)
{
	if (index < STEPS)
		return index;
	return (uint64_t)(STEPS + index % STEPS) << (index / STEPS + 5 - 6);
}

static double percentile_us(double part)
{
	uint64_t wanted = (uint64_t)(part * (double)measured), seen = 0;

	for (unsigned i = 0; i < BUCKETS; i++) {
		seen += buckets[i];
		if (buckets[i] && seen > wanted)
			return (double)bucket_start(i) / 1e3;
	}
	return (double)latency_max / 1e3;
}

static struct cost cost_now(void)
{
	struct cost cost = { 0 };
	struct rusage self;

	getrusage(RUSAGE_SELF, &self);
	cost.client = (double)(self.ru_utime.tv_sec + self.ru_stime.tv_sec) +
		      (double)(self.ru_utime.tv_usec + self.ru_stime.tv_usec) / 1e6;
	for (unsigned i = 0; i < options.pids; i++) {
		char path[64], text[1024], *at;
		unsigned long user, system;
		unsigned long long bytes;
		FILE *f;
		size_t n;

		snprintf(path, sizeof path, "/proc/%d/stat", options.pid[i]);
		if ((f = fopen(path, "r"))) {
			n = fread(text, 1, sizeof text - 1, f);
			text[n] = 0;
			fclose(f);
			at = strrchr(text, ')');
			if (at && sscanf(at + 2, "%*c %*d %*d %*d %*d %*d %*u %*u %*u %*u %*u %lu %lu", &user, &system) == 2)
				cost.servers += (double)(user + system) / (double)sysconf(_SC_CLK_TCK);
		}
		snprintf(path, sizeof path, "/proc/%d/io", options.pid[i]);
		if ((f = fopen(path, "r"))) {
			n = fread(text, 1, sizeof text - 1, f);
			text[n] = 0;
			fclose(f);
			at = strstr(text, "\nwrite_bytes: ");
			if (at && sscanf(at, "\nwrite_bytes: %llu", &bytes) == 1)
				cost.written += bytes;
			at = strstr(text, "\nread_bytes: ");
			if (at && sscanf(at, "\nread_bytes: %llu", &bytes) == 1)
				cost.read += bytes;
		}
	}
	return cost;
}

static void begin(struct slot *slot, uint64_t due)
{
	uint64_t blocks = options.span / options.bs;
	uint64_t block = options.random ? random_next(&random_state) % blocks : slot->unit->position++ % blocks;
	bool write = options.mixed ? random_next(&random_state) % 100 >= MIXED_READ_PERCENT : options.write;
	uint64_t *words;

	slot->io.kind = write ? IO_WRITE : IO_READ;
	slot->io.lba = block * (options.bs / SECTOR);
	slot->io.sectors = (uint32_t)(options.bs / SECTOR);
	slot->io.fua = options.fua;
	if (write) {
		/* one new word a sector: no two writes are alike, and it costs little beside the I/O */
		words = (uint64_t *)slot->io.buffer;
		for (uint64_t i = 0; i < options.bs / 8; i += options.unique ? 1 : SECTOR / 8)
			words[i] = random_next(&random_state);
	}
	slot->busy = true;
	slot->begun = options.rate ? due : now_ns();
	in_flight++;
	issued++;
	initiator_submit(&slot->unit->session, &slot->io);
}

static void on_done(struct io *io, enum io_result result)
{
	struct slot *slot = io->owner;
	struct initiator *session = &slot->unit->session;
	uint64_t latency;

	if (result != IO_GOOD) {
		if (!errors++)
			fprintf(stderr, "%s: %s\n", result == IO_LOST ? "connection lost" : "command failed", session->last_error);
	} else if (options.sync_each && io->kind == IO_WRITE) {
		io->kind = IO_SYNC;
		initiator_submit(session, io);
		return;
	}
	latency = now_ns() - slot->begun;
	if (measuring) {
		unsigned index = bucket(latency);
		buckets[index < BUCKETS ? index : BUCKETS - 1]++;
		measured++;
		latency_sum += latency;
		if (latency > latency_max)
			latency_max = latency;
	}
	completed++;
	slot->busy = false;
	in_flight--;
}

/* Waits for any session, then serves all, so that they send their keep-alives and notice a dead target. */
static void serve_sessions(void)
{
	struct pollfd fds[MAX_UNITS * MAX_SESSION_FDS];
	unsigned first[MAX_UNITS], count = 0;

	if (options.units == 1) {
		initiator_poll(&units[0].session, in_flight < options.depth ? timer : -1, 100);
		return;
	}
	for (unsigned i = 0; i < options.units; i++) {
		first[i] = count;
		count += initiator_prepare(&units[i].session, fds + count);
	}
	if (poll(fds, count, 100) >= 0)
		for (unsigned i = 0; i < options.units; i++)
			initiator_serve(&units[i].session, fds + first[i]);
}

/* 0 stops the timer. */
static void set_timer(uint64_t at)
{
	struct itimerspec when = { .it_value = { (time_t)(at / 1000000000), (long)(at % 1000000000) } };

	timerfd_settime(timer, TFD_TIMER_ABSTIME, &when, NULL);
}

/* Keeps the depth or the rate until the time is over or the number of commands is reached, then lets everything end. */
static void run(double seconds, uint64_t ops)
{
	uint64_t due = now_ns(), until = due + (uint64_t)(seconds * 1e9);
	uint64_t interval = options.rate ? (uint64_t)(1e9 / options.rate) : 0;

	issued = 0;
	for (;;) {
		uint64_t now = now_ns();
		bool more = !errors && (ops ? issued < ops : now < until);
		for (unsigned i = 0; more && due <= now && i < options.depth; i++)
			if (!slots[i].busy) {
				begin(&slots[i], due);
				due += interval;
				more = !ops || issued < ops;
			}
		if (!in_flight && !more)
			return;
		if (options.rate)
			set_timer(more ? due : 0);
		serve_sessions();
	}
}

static void parse_pids(char *list)
{
	for (char *one = strtok(list, ","); one && options.pids < MAX_PIDS; one = strtok(NULL, ","))
		options.pid[options.pids++] = atoi(one);
}

static void parse_options(int argc, char **argv)
{
	static const struct option longs[] = {
		{ "url", 1, 0, 'u' },  { "rw", 1, 0, 'r' },   { "bs", 1, 0, 'b' },      { "depth", 1, 0, 'd' }, { "seconds", 1, 0, 't' },
		{ "span", 1, 0, 'n' }, { "warm", 1, 0, 'w' }, { "sync", 1, 0, 'y' },    { "pids", 1, 0, 'p' },  { "seed", 1, 0, 's' },
		{ "ops", 1, 0, 'o' },  { "prefill", 0, 0, 'f' }, { "rate", 1, 0, 'a' }, { "unique", 0, 0, 'q' }, { 0, 0, 0, 0 },
	};
	bool good = true, have_rw = false;
	int c;

	while ((c = getopt_long(argc, argv, "", longs, NULL)) != -1) {
		switch (c) {
		case 'u':
			good &= options.units < MAX_UNITS;
			if (good)
				units[options.units++].session.url = optarg;
			break;
		case 'r':
			options.random = !strncmp(optarg, "rand", 4);
			options.write = !strcmp(optarg + (options.random ? 4 : 0), "write");
			options.mixed = !strcmp(optarg, "randrw");
			have_rw = options.write || options.mixed || !strcmp(optarg + (options.random ? 4 : 0), "read");
			break;
		case 'b': options.bs = parse_size(optarg); break;
		case 'd': options.depth = (unsigned)atoi(optarg); break;
		case 't': options.seconds = atof(optarg); break;
		case 'n': options.span = parse_size(optarg); break;
		case 'a':
			options.rate = atof(optarg);
			good &= options.rate >= 1 && options.rate <= 1e9;
			break;
		case 'w': options.warm = atof(optarg); break;
		case 'y':
			options.sync_each = !strcmp(optarg, "each");
			options.fua = !strcmp(optarg, "fua");
			good &= options.sync_each || options.fua || !strcmp(optarg, "none");
			break;
		case 'p': parse_pids(optarg); break;
		case 's': options.seed = strtoull(optarg, NULL, 0); break;
		case 'o': options.ops = strtoull(optarg, NULL, 0); break;
		case 'q': options.unique = true; break;
		case 'f':
			options.prefill = options.write = have_rw = true;
			options.bs = 131072;
			options.depth = 16;
			break;
		default: good = false;
		}
	}
	if (!good || !options.units || !have_rw || options.depth < 1 || options.depth > MAX_DEPTH || options.bs % SECTOR ||
	    !options.bs || options.span < options.bs || optind != argc) {
		fprintf(stderr, "usage: see the head of iobench.c\n");
		exit(2);
	}
	if ((options.prefill || options.rate) && options.units > 1) {
		fprintf(stderr, "--prefill and --rate take one --url\n");
		exit(2);
	}
	if (options.depth < options.units)
		options.depth = options.units;
}

static void log_in(struct initiator *session)
{
	if (!initiator_start(session, 30)) {
		fprintf(stderr, "cannot log in to %s: %s\n", session->url, session->last_error);
		exit(1);
	}
	if (options.span / SECTOR > session->capacity) {
		fprintf(stderr, "the unit is smaller than the span\n");
		exit(2);
	}
}

int main(int argc, char **argv)
{
	struct cost before, after;
	uint64_t from;
	double elapsed, count;
	bool reconnected = false;

	signal(SIGPIPE, SIG_IGN);
	parse_options(argc, argv);
	if (options.rate && (timer = timerfd_create(CLOCK_MONOTONIC, 0)) < 0) {
		perror("timerfd_create");
		return 1;
	}
	for (unsigned i = 0; i < options.units; i++) {
		log_in(&units[i].session);
		for (unsigned earlier = 0; earlier < i; earlier++)
			initiator_poll(&units[earlier].session, -1, 0); /* for its keep-alives */
	}
	/* Mixed: random_next() counts in equal steps, and other seeds are not to be other places of one sequence. */
	random_state = options.seed;
	random_state = random_next(&random_state);
	for (unsigned i = 0; i < options.depth; i++) {
		if (posix_memalign((void **)&slots[i].io.buffer, 4096, options.bs))
			return 1;
		for (uint64_t b = 0; b < options.bs / 8; b++)
			((uint64_t *)slots[i].io.buffer)[b] = random_next(&random_state);
		slots[i].io.done = on_done;
		slots[i].io.owner = &slots[i];
		slots[i].unit = &units[i % options.units];
	}
	if (options.prefill)
		options.ops = options.span / options.bs;
	if (!options.ops)
		run(options.warm, 0);
	measuring = true;
	before = cost_now();
	from = now_ns();
	run(options.seconds, options.ops);
	elapsed = (double)(now_ns() - from) / 1e9;
	after = cost_now();
	count = measured ? (double)measured : 1;
	printf("{\"iops\":%.1f,\"mb_per_s\":%.2f,\"mean_us\":%.1f,\"p50_us\":%.1f,\"p99_us\":%.1f,\"p999_us\":%.1f,\"max_us\":%.1f,"
	       "\"client_cpu_us\":%.2f,\"server_cpu_us\":%.2f,\"server_bytes_written\":%llu,\"server_bytes_read\":%llu,"
	       "\"ops\":%llu,\"bytes\":%llu,\"seconds\":%.3f,\"errors\":%llu,\"total_ops\":%llu}\n",
	       (double)measured / elapsed, (double)(measured * options.bs) / elapsed / 1e6, (double)latency_sum / count / 1e3,
	       percentile_us(0.5), percentile_us(0.99), percentile_us(0.999), (double)latency_max / 1e3,
	       (after.client - before.client) * 1e6 / count, (after.servers - before.servers) * 1e6 / count,
	       (unsigned long long)(after.written - before.written), (unsigned long long)(after.read - before.read),
	       (unsigned long long)measured, (unsigned long long)(measured * options.bs), elapsed, (unsigned long long)errors,
	       (unsigned long long)completed);
	for (unsigned i = 0; i < options.units; i++) {
		reconnected |= units[i].session.logins != 1;
		initiator_stop(&units[i].session);
	}
	return errors || reconnected;
}
