package etcddir

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// etcd 3.5 takes its members from the v2 store: from raft's last snapshot, and the log after it. Up to 3.5.19 the
// database's list can have old URLs, and members that were removed.

// The values of raftpb.ConfChangeType.
const (
	changeAdd = iota
	changeRemove
	changeUpdate
	changeAddLearner
)

// snapFileFormat is the name of a raft snapshot: the term and the index of its last entry.
const snapFileFormat = "%016x-%016x.snap"

var errNoV2Store = errors.New("cannot read etcd's members, because no file in snap/ fits the WAL: replace this member")

// v2Members is the list of members in the v2 store.
type v2Members struct {
	current map[uint64]snapshot.Member
	removed map[uint64]bool
}

func newV2Members() v2Members { return v2Members{map[uint64]snapshot.Member{}, map[uint64]bool{}} }

// loadV2Members replaces d.Cluster.Members with the list that etcd 3.5 has at the database's index.
func (d *Dir) loadV2Members(ctx context.Context) error {
	list, index, err := readV2Snapshot(filepath.Join(d.memberDir, SnapName), d.Cluster.Index)
	if err != nil {
		return err
	}
	log := logTail{applied: Position{Index: index}, skipsRequests: true}
	if err := log.read(ctx, d.walDir); err != nil {
		return err
	}
	if len(log.entries) > 0 && log.entries[0].Index != index+1 {
		return errNoV2Store
	}
	stored := map[uint64]snapshot.Member{}
	for _, m := range d.Cluster.Members {
		stored[m.ID] = m
	}
	for _, e := range log.entries {
		if e.changesMembers && e.Index <= d.Cluster.Index {
			if err := list.apply(e.data, stored); err != nil {
				return fmt.Errorf("cannot decode entry %d of etcd's WAL: %w", e.Index, err)
			}
		}
	}
	if len(list.current) == 0 {
		return errNoV2Store
	}
	d.Cluster.Members = nil
	for _, id := range slices.Sorted(maps.Keys(list.current)) {
		m := list.current[id]
		m.Name = cmp.Or(stored[id].Name, m.Name)
		d.Cluster.Members = append(d.Cluster.Members, m)
	}
	return nil
}

// readV2Snapshot reads the newest intact snapshot up to maxIndex, as etcd does. Without one, the index is 0.
func readV2Snapshot(dir string, maxIndex uint64) (list v2Members, index uint64, err error) {
	files, err := os.ReadDir(dir)
	for _, f := range slices.Backward(files) {
		var term uint64
		_, _ = fmt.Sscanf(f.Name(), snapFileFormat, &term, &index) // The next line finds an error.
		if f.Name() != fmt.Sprintf(snapFileFormat, term, index) || index > maxIndex {
			continue
		}
		content, err := os.ReadFile(filepath.Join(dir, f.Name()))
		if err != nil {
			return list, 0, err
		}
		if list, err := decodeV2Snapshot(content); err == nil {
			return list, index, nil
		}
	}
	return newV2Members(), 0, err
}

func decodeV2Snapshot(content []byte) (v2Members, error) {
	list := newV2Members()
	file, err := parseMessage(content)
	if err != nil || uint64(checksum(0, file[2].data)) != file[1].num {
		return list, errChecksum
	}
	snap, err := parseMessage(file[2].data)
	var store struct{ Root v2Node }
	if err := cmp.Or(err, json.Unmarshal(snap[1].data, &store)); err != nil {
		return list, err
	}
	for name := range store.Root.descend("0/removed_members").Children {
		id, _ := strconv.ParseUint(name, 16, 64) // No member has the ID 0.
		list.removed[id] = true
	}
	members := store.Root.descend("0/members")
	if len(members.Children) == 0 {
		return list, errNoV2Store
	}
	for _, name := range slices.Collect(maps.Keys(members.Children)) {
		var m snapshot.Member
		m.ID, err = strconv.ParseUint(name, 16, 64)
		if err := cmp.Or(err, json.Unmarshal([]byte(members.descend(name+"/raftAttributes").Value), &m)); err != nil {
			return list, err
		}
		list.current[m.ID] = m
	}
	return list, nil
}

// apply applies a raftpb.ConfChange. The log also has the changes that etcd has rejected. stored is the database's list.
func (l v2Members) apply(data []byte, stored map[uint64]snapshot.Member) error {
	change, err := parseMessage(data)
	var wanted struct {
		snapshot.Member
		IsPromote bool `json:"isPromote"`
	}
	kind := change[2].num
	id := change[3].num
	if err == nil && kind != changeRemove {
		err = json.Unmarshal(change[4].data, &wanted)
	}
	if err != nil {
		return err
	}
	var isURLTaken, hasLearner bool
	for _, other := range l.current {
		hasLearner = hasLearner || other.IsLearner
		isURLTaken = isURLTaken || (other.ID != id && slices.ContainsFunc(other.PeerURLs, func(u string) bool { return slices.Contains(wanted.PeerURLs, u) }))
	}
	switch m, isListed := l.current[id]; {
	case l.removed[id], isURLTaken, isListed != (kind == changeRemove || kind == changeUpdate || wanted.IsPromote):
	case kind == changeAddLearner && hasLearner && stored[id].ID == 0: // It was one learner too many.
	case kind == changeRemove:
		delete(l.current, id)
		l.removed[id] = true
	case kind == changeUpdate:
		m.PeerURLs = wanted.PeerURLs
		l.current[id] = m
	case wanted.IsPromote:
		m.IsLearner = false
		l.current[id] = m
	case kind == changeAdd, kind == changeAddLearner:
		l.current[id] = wanted.Member
	}
	return nil
}
