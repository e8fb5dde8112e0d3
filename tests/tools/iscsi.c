/*
 * The iSCSI side of initiator.h, on libiscsi.
 *
 * libiscsi's own reconnect waits whole seconds between attempts, which would hide how long a fail-over really took.
 * So the session is rebuilt here, under the same initiator name and ISID (RFC 7143 6.3.5, session reinstatement: the
 * target must end what is left of the old session).
 */
#include "initiator.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <iscsi/iscsi.h>
#include <iscsi/scsi-lowlevel.h>

#define PING_MS 5000 /* quiet for so long with commands outstanding: NOP-Out (as open-iscsi does) */

static void note_error(struct initiator *s, const char *what)
{
	snprintf(s->last_error, sizeof s->last_error, "%s: %s", what, s->iscsi ? iscsi_get_error(s->iscsi) : "no session");
}

/* The link that points to `io`; with NULL, the end of the list. */
static struct io **link_to(struct initiator *s, struct io *io)
{
	struct io **link = &s->outstanding;

	while (*link != io)
		link = &(*link)->next;
	return link;
}

static void release(struct io *io)
{
	*link_to(io->via, io) = io->next;
	scsi_free_scsi_task(io->task);
	io->task = NULL;
}

static void disconnect(struct initiator *s)
{
	struct iscsi_context *old = s->iscsi;

	s->ready = s->connecting = false;
	s->lost = false;
	s->try_at = now_ns() + RETRY_MS * MS;
	s->tearing_down = true;
	s->iscsi = NULL;
	if (old)
		iscsi_destroy_context(old); /* ends every command still waiting with SCSI_STATUS_CANCELLED */
	/* After a logout, libiscsi drops those commands without a callback. */
	for (struct io *io; (io = s->outstanding);) {
		release(io);
		io->done(io, IO_LOST);
	}
	s->tearing_down = false;
}

static void on_capacity(struct iscsi_context *iscsi, int status, void *data, void *private)
{
	struct initiator *s = private;
	struct scsi_task *task = data;
	struct scsi_readcapacity16 *rc;

	(void)iscsi;
	if (s->tearing_down || status != SCSI_STATUS_GOOD || !task || !(rc = scsi_datain_unmarshall(task))) {
		if (!s->tearing_down) {
			note_error(s, "READ CAPACITY(16) failed");
			s->lost = true;
		}
	} else {
		initiator_set_capacity(s, rc->returned_lba + 1, rc->block_length);
		s->can_unmap = rc->lbpme && rc->lbprz; /* SBC-3 5.16.2 */
		s->connecting = false;
		s->last_answer = s->last_ping = now_ns();
		initiator_set_ready(s);
	}
	if (task)
		scsi_free_scsi_task(task);
}

static void on_connected(struct iscsi_context *iscsi, int status, void *data, void *private)
{
	struct initiator *s = private;

	(void)data;
	if (s->tearing_down)
		return;
	if (status != SCSI_STATUS_GOOD || !iscsi_readcapacity16_task(iscsi, s->lun, on_capacity, s)) {
		note_error(s, "login failed");
		s->lost = true;
	}
}

static void connect_now(struct initiator *s)
{
	s->iscsi = iscsi_create_context(s->name);
	if (!s->iscsi) {
		fprintf(stderr, "out of memory\n");
		exit(1);
	}
	iscsi_set_noautoreconnect(s->iscsi, 1);
	iscsi_set_targetname(s->iscsi, s->target);
	iscsi_set_session_type(s->iscsi, ISCSI_SESSION_NORMAL);
	iscsi_set_header_digest(s->iscsi, ISCSI_HEADER_DIGEST_NONE_CRC32C);
	iscsi_set_isid_random(s->iscsi, s->isid, 0);
	s->connecting = true;
	s->deadline = now_ns() + LOGIN_MS * MS;
	if (iscsi_full_connect_async(s->iscsi, s->portal[s->attempts++ % s->portals], s->lun, on_connected, s) != 0) {
		note_error(s, "connect failed");
		s->lost = true;
	}
}

static void on_pong(struct iscsi_context *iscsi, int status, void *data, void *private)
{
	struct initiator *s = private;

	(void)iscsi;
	(void)data;
	if (status == SCSI_STATUS_GOOD)
		s->last_answer = now_ns();
	else if (!s->tearing_down)
		s->lost = true;
}

static void check_alive(struct initiator *s)
{
	uint64_t now = now_ns();
	unsigned char ping[] = {'p', 'i', 'n', 'g'};

	if (s->connecting && now > s->deadline) {
		note_error(s, "login not answered");
		s->lost = true;
	}
	/* libiscsi logs out by itself when the target asks for that. */
	if (s->ready && !s->lost && !iscsi_is_logged_in(s->iscsi)) {
		note_error(s, "logged out");
		s->lost = true;
	}
	if (!s->ready || !s->outstanding)
		return;
	if (now - s->last_answer > DEAD_MS * MS) {
		note_error(s, "connection went silent");
		s->lost = true;
	} else if (now - s->last_answer > PING_MS * MS && now - s->last_ping > PING_MS * MS) {
		s->last_ping = now;
		if (iscsi_nop_out_async(s->iscsi, on_pong, ping, sizeof ping, s))
			s->lost = true;
	}
}

static unsigned prepare(struct initiator *s, struct pollfd *fds)
{
	if (!s->iscsi && now_ns() >= s->try_at)
		connect_now(s);
	fds[0] = (struct pollfd){ .fd = -1 };
	if (s->iscsi && !s->lost) {
		fds[0].fd = iscsi_get_fd(s->iscsi);
		fds[0].events = (short)iscsi_which_events(s->iscsi);
	}
	return 1;
}

static void serve(struct initiator *s, const struct pollfd *fds)
{
	if (s->iscsi && !s->lost && fds[0].revents && iscsi_service(s->iscsi, fds[0].revents) < 0) {
		note_error(s, "connection failed");
		s->lost = true;
	}
	check_alive(s);
	if (s->lost)
		disconnect(s);
}

static bool start(struct initiator *s, uint64_t seed)
{
	char *slash = strchr(s->target, '/');

	if (!slash || sscanf(slash, "/%d", &s->lun) != 1)
		return false;
	*slash = 0;
	s->isid = (uint32_t)random_next(&seed) & 0xffffff;
	return true;
}

/* Power-on, reset and the like are told once to every session (SAM-5 5.14); the command was not carried out. */
static bool is_unit_attention(const struct scsi_task *task, int status)
{
	return status == SCSI_STATUS_CHECK_CONDITION && task->sense.key == SCSI_SENSE_UNIT_ATTENTION;
}

static void on_io(struct iscsi_context *iscsi, int status, void *data, void *private)
{
	struct io *io = private;
	struct initiator *s = io->via;
	struct scsi_task *task = io->task;
	enum io_result result = IO_GOOD;

	(void)data;
	if (status == SCSI_STATUS_CANCELLED || s->tearing_down) {
		result = IO_LOST;
		if (!s->tearing_down)
			s->lost = true;
	} else {
		s->last_answer = now_ns();
		if (is_unit_attention(task, status)) {
			s->unit_attentions++;
			release(io);
			initiator_submit(s, io);
			return;
		}
		bool moves_data = io->kind == IO_READ || io->kind == IO_WRITE;
		if (status != SCSI_STATUS_GOOD || (moves_data && task->residual_status != SCSI_RESIDUAL_NO_RESIDUAL)) {
			result = IO_ERROR;
			snprintf(s->last_error, sizeof s->last_error, "status 0x%x residual %zu: %s", (unsigned)status,
				 task->residual, iscsi_get_error(iscsi));
		}
	}
	release(io);
	io->done(io, result);
}

static void submit(struct initiator *s, struct io *io)
{
	uint32_t bytes = io->sectors * SECTOR;
	struct unmap_list range = { .lba = io->lba, .num = io->sectors };

	if (!s->outstanding)
		s->last_answer = now_ns();
	io->next = NULL;
	*link_to(s, NULL) = io;
	if (io->kind == IO_UNMAP) {
		io->task = iscsi_unmap_task(s->iscsi, s->lun, 0, 0, &range, 1, on_io, io);
		if (io->task)
			return;
	} else {
		switch (io->kind) {
		case IO_READ:
			io->task = scsi_cdb_read16(io->lba, bytes, SECTOR, 0, 0, 0, 0, 0);
			break;
		case IO_WRITE:
			io->task = scsi_cdb_write16(io->lba, bytes, SECTOR, 0, 0, io->fua, 0, 0);
			break;
		default:
			io->task = scsi_cdb_synchronizecache10(0, 0, 0, 0);
			break;
		}
		if (io->task && io->kind == IO_READ)
			scsi_task_add_data_in_buffer(io->task, (int)bytes, io->buffer);
		if (io->task && io->kind == IO_WRITE)
			scsi_task_add_data_out_buffer(io->task, (int)bytes, io->buffer);
		if (io->task && iscsi_scsi_command_async(s->iscsi, s->lun, io->task, on_io, NULL, io) == 0)
			return;
	}
	fprintf(stderr, "cannot queue a command: %s\n", iscsi_get_error(s->iscsi));
	exit(1);
}

static void stop(struct initiator *s)
{
	if (s->ready && !s->lost && !s->outstanding) {
		iscsi_set_timeout(s->iscsi, 5);
		iscsi_logout_sync(s->iscsi);
	}
	disconnect(s);
}

const struct protocol iscsi_protocol = { "iqn", start, submit, prepare, serve, stop };
