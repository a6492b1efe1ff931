package member

import (
	"errors"
	"io/fs"
	"strings"
)

// The file PEERS lists the other members' peer URLs at the time of joining, one per line. The file's name and layout
// are part of the file format, and should not be changed.
//
// A joining member needs these URLs until it has received the member list from the core group. If the member restarts
// before then, its flags might no longer list the URLs.
const peersName = "PEERS"

// rememberPeers writes urls to the file PEERS. The file becomes durable later, when [DataDir.Bind] syncs the directory.
//
// REQUIRES: the directory is new.
func (d *DataDir) rememberPeers(urls []string) error {
	return d.writeFile(peersName, []byte(strings.Join(urls, "\n")+"\n"), true)
}

// peers returns the URLs in the file PEERS, or none if the file does not exist.
func (d *DataDir) peers() ([]string, error) {
	content, err := d.readFile(peersName)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return ParseURLs(strings.Fields(string(content)))
}
