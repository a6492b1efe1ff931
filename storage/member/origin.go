package member

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// originName is the name of the file that describes the cluster's initial state (see [origin]). The name and the JSON
// content are part of the file format and of the protocol between members, and should not be changed.
//
// The file is separate from the VERSION file, because older releases refuse unknown fields there.
const originName = "ORIGIN"

// An origin identifies the data with which a cluster began, such as a restored backup. Raft requires all members to
// begin with the same data, so members compare their origins when they connect. A member that joins later copies the
// cluster's origin.
//
// The zero value matches every origin. It is used by members that were first started with an older release.
type origin struct {
	Revision  int64 `json:"revision,omitempty"`
	Compacted int64 `json:"compacted,omitempty"`
	// Source names the backup or snapshot. It is empty if an older release restored the member.
	Source string `json:"source,omitempty"`
}

// emptyOrigin returns the [origin] of a cluster that started without data.
func emptyOrigin() origin {
	return origin{Revision: mvcc.FirstRevision, Source: "an empty data directory"}
}

func (o origin) isRestored() bool { return o != origin{} && o != emptyOrigin() }

func (o origin) String() string {
	state := fmt.Sprintf("revision %d, compacted at %d", o.Revision, o.Compacted)
	if o.Source == "" {
		return state
	}
	return fmt.Sprintf("%s (%s)", o.Source, state)
}

func (o origin) encode() []byte { return mustJSON(o) }

// admit returns an error if the encoded origin of a connecting member does not match o.
func (o origin) admit(encoded string) error {
	var other origin
	if err := json.Unmarshal([]byte(encoded), &other); err != nil {
		return fmt.Errorf("cannot decode the ORIGIN file sent by the connecting member: %w", err)
	}
	sameSource := o.Source == other.Source || o.Source == "" || other.Source == ""
	if o.Revision == 0 || other.Revision == 0 || sameSource && o.Revision == other.Revision && o.Compacted == other.Compacted {
		return nil
	}
	return fmt.Errorf("the members were created from different data: the connecting member was created from %s, but the "+
		"receiving member was created from %s; if the cluster works without one of the two, empty that one's data directory; "+
		"otherwise restore all members from the same backup or snapshot, with the same --bump-revision", other, o)
}

// writeOrigin durably writes o to the ORIGIN file.
func (d *DataDir) writeOrigin(o origin) error {
	if err := d.replaceFile(originName, encodeChecked(o)); err != nil {
		return fmt.Errorf("member: cannot write %s: %w", d.path(originName), err)
	}
	return nil
}

// readOrigin reads the ORIGIN file, and reports whether the file exists.
func (d *DataDir) readOrigin() (o origin, found bool, err error) {
	content, err := d.readFile(originName)
	if errors.Is(err, fs.ErrNotExist) {
		return o, false, nil
	}
	if err == nil {
		err = decodeChecked(content, &o)
	}
	if err != nil {
		return o, true, engine.Damaged(d.path(originName), fmt.Errorf("%w (you can copy it from any other member, or delete it)", err))
	}
	return o, true, nil
}

// loadOrigin sets be.origin.
//
// REQUIRES: this process has not yet bootstrapped core.
func (be *backend) loadOrigin(core *replica) (err error) {
	var found bool
	if be.origin, found, err = be.dir.readOrigin(); err != nil || !found && (core.log.Bootstrapped() || be.id.Joined) {
		return err
	}
	if found {
		if content, err := be.dir.readFile(originName); err != nil || bytes.Contains(content, []byte(checksumKey)) {
			return err
		}
		return be.dir.writeOrigin(be.origin) // An older release wrote the file without a checksum.
	}
	// An older release restored this member without writing the ORIGIN file, which identifies the restored data. This
	// is the first start after the restore, so the file can be derived from core's state.
	be.origin = origin{Revision: max(core.store.Applied().Revision, mvcc.FirstRevision), Compacted: core.store.DecidedCompaction()}
	return be.dir.writeOrigin(be.origin)
}
