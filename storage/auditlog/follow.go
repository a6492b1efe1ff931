package auditlog

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"time"
)

const (
	// followInterval is how often a member polls the other members for new audit log records.
	followInterval = time.Second
	fetchTimeout   = 5 * time.Second
	// maxFetches is the maximum number of Config.Fetch calls per peer in one poll.
	maxFetches = 32
	cursorLen  = 8
)

var errBadCursor = errors.New("auditlog: another member sent a malformed cursor")

// Outbox returns a page of the audited requests that this member has received from kube-apiserver, so that another
// member can copy them. The page starts after cursor. The first 8 bytes of the result are the cursor for the next page,
// and the rest are the requests.
func (l *Log) Outbox(cursor []byte) ([]byte, error) {
	if len(cursor) != cursorLen {
		return nil, errBadCursor
	}
	answer := bytes.Clone(cursor)
	next := numberKey(tableOutbox, binary.BigEndian.Uint64(cursor)+1)
	err := l.do(func() (err error) {
		it, err := l.db.NewIter(tableBounds(tableOutbox))
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, it.Close()) }()
		if it.Last() && bytes.Compare(it.Key()[1:1+cursorLen], cursor) < 0 {
			// The cursor is past the newest entry. So this member must have lost its outbox, and restarted with its
			// clock set back. Start from the beginning.
			next = numberKey(tableOutbox, 0)
		}
		for ok := it.SeekGE(next); ok && len(answer) < maxEntryBytes; ok = it.Next() {
			entry, err := it.ValueAndErr()
			if err != nil {
				return err
			}
			copy(answer[:cursorLen], it.Key()[1:])
			answer = append(answer, entry...)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return answer, nil
}

func (l *Log) runFollower(ctx context.Context) {
	ticker := l.cfg.Clock.NewTicker(followInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C():
		}
		for _, member := range l.cfg.Peers() {
			// The next poll tries again, so just log the error. Errors are normal if the other member has no audit log.
			if err := l.follow(ctx, member); err != nil {
				l.cfg.Logger.Debug("cannot copy audit events from a member", "member", fmt.Sprintf("%x", member), "error", err)
			}
		}
	}
}

// follow fetches new audit events from another member, and stores them in this log.
func (l *Log) follow(ctx context.Context, member uint64) error {
	key := numberKey(tableCursors, member)
	var cursor []byte
	err := l.do(func() (err error) {
		cursor, err = l.readNumber(key)
		return err
	})
	if err != nil {
		return err
	}
	for range maxFetches {
		call, cancel := context.WithTimeout(ctx, fetchTimeout)
		answer, err := l.cfg.Fetch(call, member, cursor)
		cancel()
		if err != nil {
			return err
		}
		rows, err := l.decodeAnswer(answer)
		if err != nil || len(answer) == cursorLen {
			return err
		}
		cursor = answer[:cursorLen]
		if err := l.commit(rows, key, cursor); err != nil {
			if skipped, ok := l.warnThrottle.Allow(l.cfg.Clock.Now()); ok {
				l.cfg.Logger.Warn("cannot store another member's audit events; retrying until the events expire",
					"expire_after", l.cfg.OutboxRetention, "suppressed", skipped, "error", err)
			}
			return err
		}
		l.maybeTrim(ctx)
	}
	return nil
}

// decodeAnswer decodes an answer of [Log.Outbox]. It skips requests older than Config.Horizon.
func (l *Log) decodeAnswer(answer []byte) (rows []row, err error) {
	if len(answer) < cursorLen {
		return nil, errBadCursor
	}
	for line := range bytes.Lines(answer[cursorLen:]) {
		var r Request
		if err := json.Unmarshal(line, &r); err != nil {
			return nil, fmt.Errorf("auditlog: %w", err)
		}
		// Skip keys outside the known control planes. The other member may have a different --etcd-prefix.
		if row, err := newRow(l.cfg.Planes, &r); err == nil && !time.UnixMilli(r.End).Before(l.cfg.Horizon([]byte(r.Key))) {
			rows = append(rows, row)
		}
	}
	return rows, nil
}
