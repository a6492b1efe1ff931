package formats

import (
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/records"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
)

// Table stores the format level, in decimal, under the key formatsLevelKey. A missing row means
// group.FirstFormats. The strings below are part of the file format, and should not be changed.
const (
	Table           = "formats"
	formatsLevelKey = "level"
)

// Config configures a [Tracker].
type Config struct {
	// Newest is the newest format level that this member can read.
	Newest group.Formats
	// These settings are those of member.Config.
	HoldFormat    bool
	MaxListedKeys int
}

// Tracker knows the cluster's format level, and keeps this member's directory and stores at that level.
type Tracker struct {
	env      *node.Env
	dir      *datadir.Dir
	replicas *replica.Set
	records  *records.Cache
	cfg      Config

	// applied is the format level recorded in this member's replica of core.
	applied atomic.Int64
	// loaded is notified whenever the level has been read, or a snapshot has replaced a group's rows.
	loaded node.Notifier
	// persistMu serializes changes to the data directory's format level.
	persistMu sync.Mutex
}

// Open returns a Tracker that has loaded the level.
func Open(env *node.Env, dir *datadir.Dir, replicas *replica.Set, records *records.Cache, cfg Config) (*Tracker, error) {
	fm := &Tracker{env: env, dir: dir, replicas: replicas, records: records, cfg: cfg}
	if err := fm.Load(); err != nil {
		return nil, err
	}
	return fm, nil
}

// IsNewest reports whether the cluster has the newest level that this member can read.
func (fm *Tracker) IsNewest() bool { return fm.Level() >= fm.cfg.Newest }

// Level returns the cluster's format level, as last applied on this member. A stale result is safe, because levels
// only rise.
func (fm *Tracker) Level() group.Formats { return group.Formats(fm.applied.Load()) }

// Load reads Table from this member's replica of core.
func (fm *Tracker) Load() error {
	level, err := fm.stored()
	if err != nil {
		return err
	}
	// Record the cluster's format level in the data directory. The directory can have a lower level if this member
	// joined through a lagging peer.
	if err := fm.persistLevel(level); err != nil {
		return err
	}
	if level >= group.HeadFormats {
		for _, s := range fm.replicas.Stores() {
			s.EnableHeadRows()
		}
	}
	fm.applied.Store(int64(level))
	fm.loaded.Notify()
	return nil
}

func (fm *Tracker) stored() (group.Formats, error) {
	_, rows, err := fm.records.Read(Table)
	if err != nil {
		return 0, err
	}
	row, ok := rows[formatsLevelKey]
	if !ok {
		return group.FirstFormats, nil
	}
	level, err := strconv.Atoi(string(row))
	if err != nil {
		return 0, fmt.Errorf("member: invalid format level: %w", err)
	}
	return group.Formats(level), nil
}

// persistLevel records the format level in the data directory.
func (fm *Tracker) persistLevel(level group.Formats) error {
	fm.persistMu.Lock()
	defer fm.persistMu.Unlock()
	if err := fm.dir.RaiseFormats(level); err != nil {
		return fmt.Errorf("member: %w", err)
	}
	return nil
}

// ceiling returns the highest format level to which this member agrees.
func (fm *Tracker) ceiling() group.Formats {
	if !fm.cfg.HoldFormat {
		return fm.cfg.Newest
	}
	fm.persistMu.Lock()
	defer fm.persistMu.Unlock()
	return fm.dir.Formats()
}

// Serve handles the sequencer's request about formats. If the payload announces a new format level, Serve records it in
// the data directory. The reply is this member's ceiling, and then the newest level that it can read.
func (fm *Tracker) Serve(payload []byte) ([]byte, error) {
	newLevel, n := binary.Uvarint(payload)
	if n <= 0 {
		return nil, errors.New("member: cannot decode the format level in the request")
	}
	if fm.cfg.HoldFormat && group.Formats(newLevel) > fm.ceiling() {
		return nil, errors.New("member: this member runs with --hold-format")
	}
	if err := fm.persistLevel(group.Formats(newLevel)); err != nil {
		return nil, err
	}
	return binary.AppendUvarint(binary.AppendUvarint(nil, uint64(fm.ceiling())), uint64(fm.cfg.Newest)), nil
}

// CheckCanRead returns an error if a member that reads formats up to peerLevel cannot read the cluster's level.
func CheckCanRead(peerLevel, level group.Formats) error {
	if peerLevel < level {
		return fmt.Errorf("the cluster uses data format %d, but this binary supports only formats up to %d; upgrade "+
			"this member to the same version as the others", level, peerLevel)
	}
	return nil
}

// Limits returns how much one request may change at the cluster's format level.
func (fm *Tracker) Limits() evaluate.Limits {
	l := group.Limits(fm.Level())
	if fm.cfg.MaxListedKeys > 0 {
		l.MaxListedKeys = fm.cfg.MaxListedKeys
	}
	return l
}
