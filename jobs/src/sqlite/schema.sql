-- Times are milliseconds since 1970. `number` is the second half of a job's id, as a signed number.
-- table/migrate.rs adds two columns and an index.
CREATE TABLE jobs (
    seq INTEGER PRIMARY KEY AUTOINCREMENT,
    number INTEGER NOT NULL UNIQUE,
    owner BLOB NOT NULL, -- the API key id or the node id of the certificate; empty if unauthenticated
    model TEXT NOT NULL,
    version TEXT, -- the requested model version
    status TEXT NOT NULL, -- delayed, held, waiting, running, succeeded, failed, canceled
    rank INTEGER NOT NULL, -- the sort key of the priority; the lowest runs first
    created_at INTEGER NOT NULL,
    scheduled_at INTEGER,
    cancel_at INTEGER,
    started_at INTEGER,
    ended_at INTEGER,
    expires_at INTEGER,
    lease_until INTEGER, -- when the lease of the running attempt expires
    attempt INTEGER NOT NULL DEFAULT 0,
    attempts_before INTEGER NOT NULL DEFAULT 0, -- the number of attempts before the last manual retry
    attempts TEXT NOT NULL DEFAULT '[]', -- the failed attempts, as JSON
    idempotency_key TEXT,
    fingerprint BLOB, -- SHA-256 of the request, if it has an idempotency key
    batch INTEGER, -- the document number of the batch
    custom_id TEXT, -- the caller-assigned id within the batch
    webhook TEXT, -- the destination of notifications
    webhook_at_start INTEGER NOT NULL DEFAULT 0,
    webhook_at_end INTEGER NOT NULL DEFAULT 0,
    change INTEGER NOT NULL DEFAULT 0, -- the sequence number of the latest change, shared by all jobs
    broker TEXT, -- the broker that delivers notifications; NULL for HTTP
    copy TEXT, -- the replication state: put, open, ask, take, again, end, done; NULL if not replicated
    copies INTEGER NOT NULL DEFAULT 0, -- the number of servers that hold a replica
    known_as TEXT -- the original id, if the job was taken over from another member
) STRICT;

CREATE INDEX jobs_by_turn ON jobs (model, rank, seq) WHERE status = 'waiting';
CREATE INDEX jobs_by_schedule ON jobs (scheduled_at) WHERE status = 'delayed';
CREATE INDEX jobs_by_lease ON jobs (lease_until) WHERE status = 'running';
CREATE INDEX jobs_by_end ON jobs (cancel_at) WHERE ended_at IS NULL AND cancel_at IS NOT NULL;
CREATE INDEX jobs_by_expiry ON jobs (expires_at) WHERE expires_at IS NOT NULL;
CREATE INDEX jobs_by_owner ON jobs (owner, created_at, number);
CREATE INDEX jobs_by_batch ON jobs (batch, created_at, number) WHERE batch IS NOT NULL;
CREATE INDEX jobs_by_time ON jobs (created_at, number);
CREATE INDEX jobs_by_change ON jobs (change);
CREATE INDEX jobs_by_copy ON jobs (copy, number) WHERE copy IS NOT NULL;
CREATE UNIQUE INDEX jobs_by_name ON jobs (known_as) WHERE known_as IS NOT NULL;
CREATE UNIQUE INDEX jobs_by_key ON jobs (owner, idempotency_key) WHERE idempotency_key IS NOT NULL;

-- Files and batches, which callers store alongside their jobs. `head` is JSON.
CREATE TABLE documents (
    seq INTEGER PRIMARY KEY AUTOINCREMENT,
    number INTEGER NOT NULL UNIQUE,
    kind TEXT NOT NULL, -- file, batch
    owner BLOB NOT NULL,
    head TEXT NOT NULL,
    created_at INTEGER NOT NULL,
    expires_at INTEGER NOT NULL,
    body BLOB,
    file TEXT,
    bytes INTEGER NOT NULL
) STRICT;

CREATE INDEX documents_by_expiry ON documents (expires_at);

-- Notifications for webhooks and brokers, kept until they are acknowledged.
CREATE TABLE notices (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    seq INTEGER NOT NULL,
    is_end INTEGER NOT NULL,
    due_at INTEGER NOT NULL,
    attempts INTEGER NOT NULL DEFAULT 0,
    broker TEXT -- copied from the job, so that the backlog of an unreachable broker delays no others
) STRICT;

CREATE INDEX notices_by_time ON notices (broker, due_at);
CREATE INDEX notices_by_job ON notices (seq);

-- Requests and responses. `file` names a body that is too long for a row. Bodies come last, so that summing
-- `bytes` does not read them.
CREATE TABLE requests (seq INTEGER PRIMARY KEY, bytes INTEGER NOT NULL, file TEXT, head TEXT NOT NULL, body BLOB) STRICT;
CREATE TABLE answers (seq INTEGER PRIMARY KEY, bytes INTEGER NOT NULL, file TEXT, head TEXT NOT NULL, body BLOB) STRICT;
