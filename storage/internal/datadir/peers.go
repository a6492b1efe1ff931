package datadir

import (
	"encoding/json"
	"strings"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// The file PEERS lists the other members' peer URLs, one per line. A member uses the file
// to find its cluster if it restarts in the middle of joining, or if its state is damaged.
//
// The name and layout are part of the file format, and should not be changed.

// RememberPeers durably writes urls to the file PEERS, unless it has them.
func (d *Dir) RememberPeers(urls []string) error {
	content := strings.Join(urls, "\n") + "\n"
	if stored, err := d.ReadFile(peersName); err == nil && string(stored) == content {
		return nil
	}
	return d.replaceFile(peersName, []byte(content))
}

// Peers returns the URLs in the file PEERS.
func (d *Dir) Peers() ([]string, error) {
	content, err := d.ReadFile(peersName)
	if string(content) == "\n" {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return identity.ParseURLs(strings.Fields(string(content)))
}

// ReadSeen reads the file SEEN. It returns a map even on an error.
func (d *Dir) ReadSeen() (map[uint64]raftlog.Mark, error) {
	seen := map[uint64]raftlog.Mark{}
	content, err := engine.ReadNote(d.fs, d.Path(seenName))
	if err == nil {
		err = json.Unmarshal(content, &seen)
	}
	return seen, err
}

// OpenSeen opens the file SEEN for writing. It is an [engine.Note] with JSON that maps IDs to marks.
func (d *Dir) OpenSeen() (*engine.Note, error) { return engine.OpenNote(d.fs, d.Path(seenName)) }
