package member

import (
	"context"
	"errors"
	"io/fs"
	"strings"
)

// peersName is the name of the file that lists the other members' peer URLs, one per line. A member uses the file
// to find its cluster if it restarts in the middle of joining, or if its state is damaged.
//
// The name and layout are part of the file format, and should not be changed.
const peersName = "PEERS"

// rememberPeers durably writes urls to the file PEERS, unless it has them.
func (d *DataDir) rememberPeers(urls []string) error {
	content := strings.Join(urls, "\n") + "\n"
	if stored, err := d.readFile(peersName); err == nil && string(stored) == content {
		return nil
	}
	return d.replaceFile(peersName, []byte(content))
}

// keepPeersFile writes the file PEERS whenever the members change.
func (ms *membership) keepPeersFile(ctx context.Context) {
	// After a crash, the state may have an older list than the file.
	for err := ms.awaitReplay(ctx); err == nil; err = ctx.Err() {
		changed := ms.changed.wait()
		if cluster := ms.describe(); len(cluster.Members) > 0 {
			if err := ms.backend.dir.rememberPeers(cluster.peerURLsExcept(ms.id.MemberID)); err != nil {
				ms.cfg.Logger.Warn("cannot store the other members' peer URLs, which a repair may need", "error", err)
			}
		}
		select {
		case <-ctx.Done():
		case <-changed:
		}
	}
}

// peers returns the URLs in the file PEERS, or none if the file does not exist.
func (d *DataDir) peers() ([]string, error) {
	content, err := d.readFile(peersName)
	if errors.Is(err, fs.ErrNotExist) || string(content) == "\n" {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return ParseURLs(strings.Fields(string(content)))
}
