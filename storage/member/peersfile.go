package member

import (
	"errors"
	"io/fs"
	"strings"
)

// peersName is the name of the file that lists the other members' peer URLs, one per line. A new member uses the file
// to find the cluster again if it restarts in the middle of joining.
//
// The name and layout are part of the file format, and should not be changed.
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
