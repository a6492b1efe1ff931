package member

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// originName names the file that stores the [origin]. Its name and JSON are part of the file format and of the protocol
// between members, and should not be changed.
//
// The origin needs its own file: older releases refuse unknown fields in VERSION, and the cluster ID must match etcd's.
const originName = "ORIGIN"

// An origin describes the initial state of a cluster. Raft assumes that all members begin with the same state, so they
// compare their origins when they connect. A joining member adopts the cluster's origin.
//
// A member that first ran under an older release has the zero origin, which matches any other.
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

func (o origin) String() string {
	state := fmt.Sprintf("revision %d, compacted at %d", o.Revision, o.Compacted)
	if o.Source == "" {
		return state
	}
	return fmt.Sprintf("%s (%s)", o.Source, state)
}

func (o origin) encode() []byte {
	b, err := json.Marshal(o)
	if err != nil {
		panic(err) // Strings and numbers always encode.
	}
	return b
}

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
		"receiving member was created from %s; restore all members from the same backup or snapshot, with the "+
		"same --bump-revision", other, o)
}

// writeOrigin writes ORIGIN durably.
func (d *DataDir) writeOrigin(o origin) error {
	if err := d.replaceFile(originName, o.encode()); err != nil {
		return fmt.Errorf("member: cannot write %s: %w", d.path(originName), err)
	}
	return nil
}

// readOrigin reads ORIGIN. found is false if the file does not exist.
func (d *DataDir) readOrigin() (o origin, found bool, err error) {
	content, err := d.readFile(originName)
	if errors.Is(err, fs.ErrNotExist) {
		return o, false, nil
	}
	if err == nil {
		err = json.Unmarshal(content, &o)
	}
	if err != nil {
		return o, true, fmt.Errorf("member: cannot read %s (you can copy it from any other member): %w", d.path(originName), err)
	}
	return o, true, nil
}

// loadOrigin sets be.origin.
//
// REQUIRES: this process has not yet bootstrapped core.
func (be *backend) loadOrigin(core *replica) (err error) {
	var found bool
	if be.origin, found, err = be.dir.readOrigin(); found || core.log.Bootstrapped() || be.id.Joined {
		return err
	}
	// An older release restored this member and wrote no ORIGIN. The member has never run, so core is still in its
	// initial state.
	be.origin = origin{Revision: max(core.store.Applied().Revision, mvcc.FirstRevision), Compacted: core.store.DecidedCompaction()}
	return be.dir.writeOrigin(be.origin)
}

// checkRestored refuses to start a member that was restored again while its cluster kept running, for example by an
// init container. Such a member has forgotten its votes and acknowledged writes.
// REQUIRES: loadOrigin has been called.
func (be *backend) checkRestored(ctx context.Context, core *replica) error {
	if core.log.Bootstrapped() || be.id.Joined || be.origin == emptyOrigin() {
		return nil
	}
	others := othersOf(InitialCluster{Members: be.id.Voters}, InitialMember{ID: be.id.MemberID})
	asking, cancel := context.WithTimeout(ctx, checkNewTimeout)
	defer cancel()
	answer, err := askFirst(asking, be.cfg, others, knownMembers, nil)
	if err != nil {
		// No member has answered. Assume that the cluster is new and pass the check, unless ctx has ended.
		return ctx.Err()
	}
	self, _ := find(answer.Members, be.id.MemberID)
	if answer.ClusterID != be.id.ClusterID || answer.Origin != be.origin || !hasServed(self) {
		return nil
	}
	return fmt.Errorf("member %[1]s cannot rejoin the running cluster because a restore has reset its data: "+
		"delete %[2]s, remove the member (etcdctl member remove %[1]s), and add it again; "+
		"to restore the whole cluster instead, stop all other members first",
		FormatID(self.ID), be.cfg.Dir)
}
