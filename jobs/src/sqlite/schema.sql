-- Times are milliseconds since 1970. `number` is the second half of a job's id, as a signed number.
-- table/file.rs adds two columns and an index that earlier releases ignore.
CREATE TABLE jobs (
    seq INTEGER PRIMARY KEY AUTOINCREMENT,
    number INTEGER NOT NULL UNIQUE,
    owner BLOB NOT NULL, -- the id of the API key, or that in the certificate; empty: neither
    model TEXT NOT NULL,
    version TEXT, -- as the request names it
    status TEXT NOT NULL, -- delayed, held, waiting, running, succeeded, failed, canceled
    rank INTEGER NOT NULL, -- of the priority: the lowest goes first
    created_at INTEGER NOT NULL,
    scheduled_at INTEGER,
    cancel_at INTEGER,
    started_at INTEGER,
    ended_at INTEGER,
    expires_at INTEGER,
    lease_until INTEGER, -- of the try that runs
    attempt INTEGER NOT NULL DEFAULT 0,
    attempts_before INTEGER NOT NULL DEFAULT 0, -- those before a person had it run again
    attempts TEXT NOT NULL DEFAULT '[]', -- what came of those that failed
    idempotency_key TEXT,
    fingerprint BLOB, -- SHA-256 of the request, where it has a key
    batch INTEGER, -- the number of the document of the one that it is part of
    custom_id TEXT, -- its name there
    webhook TEXT, -- who is told of it
    webhook_at_start INTEGER NOT NULL DEFAULT 0,
    webhook_at_end INTEGER NOT NULL DEFAULT 0,
    change INTEGER NOT NULL DEFAULT 0, -- grows with every change of any job
    broker TEXT, -- which carries what is told; none: HTTP
    copy TEXT, -- how far the engine knows it: put, open, ask, take, again, end, done; none: not at all
    copies INTEGER NOT NULL DEFAULT 0, -- servers of the engine that have it
    known_as TEXT -- its id, where another member took it and this one has taken it over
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

-- What callers keep beside their jobs: files and batches. `head` is JSON.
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

-- What is to be told to webhooks and by brokers, until they have taken it.
CREATE TABLE notices (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    seq INTEGER NOT NULL,
    is_end INTEGER NOT NULL,
    due_at INTEGER NOT NULL,
    attempts INTEGER NOT NULL DEFAULT 0,
    broker TEXT -- that of the job: what waits for a broker that is gone slows nobody else
) STRICT;

CREATE INDEX notices_by_time ON notices (broker, due_at);
CREATE INDEX notices_by_job ON notices (seq);

-- What jobs send and get. `file` names a body that is too long for a row. Bodies come last: to sum up the bytes, nobody reads
-- them.
CREATE TABLE requests (seq INTEGER PRIMARY KEY, bytes INTEGER NOT NULL, file TEXT, head TEXT NOT NULL, body BLOB) STRICT;
CREATE TABLE answers (seq INTEGER PRIMARY KEY, bytes INTEGER NOT NULL, file TEXT, head TEXT NOT NULL, body BLOB) STRICT;
