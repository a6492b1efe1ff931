package etcddir

import (
	"encoding/json"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// The log of a created directory begins with a raft snapshot at this entry.
const (
	firstTerm  = 1
	firstIndex = 1
)

// IsUnused reports whether no etcd has logged an entry since [Create].
func (d *Dir) IsUnused() bool { return d.Last().Index == firstIndex }

// Create durably makes memberDir the folder member/ of one member of a new etcd cluster.
//
// REQUIRES: DatabaseName in memberDir is a file of [snapshot.Writer] with the given members.
func Create(memberDir string, clusterID, memberID uint64, members []snapshot.Member) error {
	if err := snapshot.MakeDatabase(filepath.Join(memberDir, DatabaseName), firstIndex, firstTerm); err != nil {
		return err
	}
	var conf []byte // raftpb.ConfState
	for _, m := range members {
		if m.IsLearner {
			conf = appendNumber(conf, 2, m.ID)
		} else {
			conf = appendNumber(conf, 1, m.ID)
		}
	}
	var records chain
	log := records.append(nil, kindChecksum, nil)
	log = records.append(log, kindMetadata, numbers(memberID, clusterID))
	log = records.append(log, kindSnapshot, numbers(0, 0))
	log = records.append(log, kindSnapshot, appendData(numbers(firstIndex, firstTerm), 3, conf))
	log = records.append(log, kindHardState, numbers(firstTerm, 0, firstIndex))

	store, err := encodeV2Store(members)
	if err != nil {
		return err
	}
	metadata := appendNumber(appendNumber(appendData(nil, 1, conf), 2, firstIndex), 3, firstTerm)
	snap := appendData(appendData(nil, 1, store), 2, metadata) // raftpb.Snapshot
	if err := engine.ReplacePrivateFile(filepath.Join(memberDir, SnapName, fmt.Sprintf(snapFileFormat, firstTerm, firstIndex)),
		appendData(numbers(uint64(checksum(0, snap))), 2, snap)); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Join(memberDir, WALName), 0o700); err != nil {
		return err
	}
	if err := engine.ReplacePrivateFile(filepath.Join(memberDir, WALName, fmt.Sprintf(logFileFormat, 0, 0)), log); err != nil {
		return err
	}
	return engine.SyncDir(engine.OSFS(), memberDir)
}

// v2Node is a folder of etcd's v2 store, or a key if Children is nil.
type v2Node struct {
	Path     string
	Value    string
	Children map[string]*v2Node
}

// descend returns the node at a relative path, which it creates if necessary.
func (n *v2Node) descend(relPath string) *v2Node {
	for name := range strings.SplitSeq(relPath, "/") {
		if n.Children == nil {
			n.Children = map[string]*v2Node{}
		}
		if n.Children[name] == nil {
			n.Children[name] = &v2Node{Path: path.Join(n.Path, name)}
		}
		n = n.Children[name]
	}
	return n
}

func encodeV2Store(members []snapshot.Member) ([]byte, error) {
	root := &v2Node{Path: "/"}
	root.descend("1").Children = map[string]*v2Node{}
	for _, m := range members {
		for name, fields := range map[string]map[string]any{
			"raftAttributes": {"peerURLs": m.PeerURLs, "isLearner": m.IsLearner},
			"attributes":     {"name": m.Name, "clientURLs": m.ClientURLs},
		} {
			value, err := json.Marshal(fields)
			if err != nil {
				return nil, err
			}
			root.descend(fmt.Sprintf("0/members/%x/%s", m.ID, name)).Value = string(value)
		}
	}
	return json.Marshal(map[string]any{"Root": root, "CurrentVersion": 2})
}
