-- One row. Totals are kept here because counting a million rows takes too long.
CREATE TABLE state (
    next_sequence INTEGER NOT NULL,
    image_bytes   INTEGER NOT NULL,
    store_ms      INTEGER NOT NULL,
    wall_ms       INTEGER NOT NULL
) STRICT;
INSERT INTO state VALUES (1, 0, 0, 0);

-- In the order of arrival, without gaps. Only the oldest rows are ever deleted.
CREATE TABLE records (
    sequence    INTEGER PRIMARY KEY,
    time_ms     INTEGER NOT NULL,
    store_ms    INTEGER NOT NULL, -- When it was written, by the clock of retention.rs.
    image_bytes INTEGER NOT NULL,
    facets      TEXT NOT NULL,    -- A JSON array: the facets that have an entry for it.
    body        TEXT NOT NULL,    -- JSON: see row.rs.
    prediction  TEXT
) STRICT;

-- Each combination that occurs of the values that many records share. '' stands for an absent value.
CREATE TABLE facets (
    id        INTEGER PRIMARY KEY,
    label     TEXT NOT NULL,
    model     TEXT NOT NULL,
    version   TEXT NOT NULL,
    station   TEXT NOT NULL,
    verdict   TEXT NOT NULL,
    has_image INTEGER NOT NULL,
    corrected INTEGER NOT NULL,
    UNIQUE (label, model, version, station, verdict, has_image, corrected)
) STRICT;

-- A record has one entry in a facet without a label, and one more for each of its labels.
CREATE TABLE entries (
    facet    INTEGER NOT NULL,
    time_ms  INTEGER NOT NULL,
    sequence INTEGER NOT NULL,
    part     TEXT,
    PRIMARY KEY (facet, time_ms, sequence)
) STRICT, WITHOUT ROWID;
CREATE INDEX entries_by_part ON entries (facet, part, time_ms, sequence) WHERE part IS NOT NULL;

-- Records per minute and per quarter of an hour, in facets without a label.
CREATE TABLE counts (
    span_ms INTEGER NOT NULL,
    time_ms INTEGER NOT NULL,
    facet   INTEGER NOT NULL,
    count   INTEGER NOT NULL,
    PRIMARY KEY (span_ms, time_ms, facet)
) STRICT, WITHOUT ROWID;
