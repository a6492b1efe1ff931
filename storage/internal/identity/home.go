package identity

import (
	"cmp"
	"fmt"
	"path"
	"strings"
)

// Home says where a member belongs: where it has last served, or where an operator has permitted its repair. With it the
// cluster tells a lost disk from a mistake in a rollout.
type Home struct {
	// Place is that of the member's files. Its Dir is --data-dir.
	Place
	// Log is the place of the raft log. It is zero if the log is on the same volume, below --data-dir.
	Log Place `json:"log,omitzero"`
	// Token is Claim.Token.
	Token string `json:"token,omitempty"`
	// Arrival is the time at which the member has first started here, in Unix nanoseconds. Its file ARRIVAL holds it too. Files
	// with another value may be the leftover of a move, which a missing volume has uncovered.
	Arrival int64 `json:"arrival,omitempty"`
	// IsPermitted allows one repair here, even if the places are volatile or unreadable. Arrival is then still that
	// of the former home.
	IsPermitted bool `json:"permitted,omitempty"`
}

// LogPlace returns the place that holds the raft log.
func (h Home) LogPlace() Place { return cmp.Or(h.Log, h.Place) }

// Admits reports whether the member is known to belong at another home's place for the data, and at that for the log.
func (h Home) Admits(now Home) (data, log bool) {
	if h.Dir == "" {
		h.Place = now.Place // The member last served under a release that recorded no home.
	}
	return h.admits(h.Place, now.Place), h.admits(h.LogPlace(), now.LogPlace())
}

// admits lists the places that are right. Any other costs one command, and never data.
func (h Home) admits(known, now Place) bool {
	switch {
	case now.Dir != known.Dir, now.Mount != known.Mount:
		return false
	case h.IsPermitted && now.Inside == known.Inside:
		return true
	case h.IsPermitted && now.IsVolatile && known.IsVolatile:
		return true // The volume of the refusal has ended with its container.
	case now.Inside == "":
		return false
	case now.IsVolatile:
		return now.Inside == known.Inside && now.Created != 0 && now.Created == known.Created
	case known.Inside == "":
		// Releases up to v0.2.0 record no Inside, and no Arrival. A later one has failed to read it.
		return h.Arrival == 0
	}
	return now.Inside == known.Inside || now.isNextFolder(known)
}

// Describe returns one line for each place.
func (h Home) Describe() []string {
	lines := []string{"data in " + h.Place.Describe()}
	if h.Log.Dir != "" {
		lines = append(lines, "raft log in "+h.Log.Describe())
	}
	return lines
}

// A Place describes a directory and its volume. A field is empty if it is unknown.
type Place struct {
	// Dir is the absolute path that the flag names.
	Dir string `json:"dir,omitempty"`
	// Mount is the mount point of the file system that holds the files.
	Mount string `json:"mount,omitempty"`
	// Inside is the path from the root of that file system. A container's bind mount does not change it.
	Inside string `json:"inside,omitempty"`
	// Folder is the start of Inside that is mounted as a volume. It is empty for a whole file system, and for the root
	// of a host or a container.
	Folder string `json:"folder,omitempty"`
	// Type is the type of the file system.
	Type string `json:"type,omitempty"`
	// IsVolatile is set if the volume ends with its container, its pod, or a reboot.
	IsVolatile bool `json:"volatile,omitempty"`
	// Created is the time at which a volatile volume was made, in Unix nanoseconds. It tells that volume from the next.
	Created int64 `json:"created,omitempty"`
}

// isNextFolder reports whether the two volumes are folders with the same parent, as a provisioner hands them out. They may
// be on different machines.
func (p Place) isNextFolder(known Place) bool {
	folder, hasSameRest := strings.CutSuffix(known.Inside, strings.TrimPrefix(p.Inside, p.Folder))
	isSibling := p.Folder != "" && folder != "/" && path.Dir(folder) == path.Dir(p.Folder)
	return hasSameRest && isSibling && cmp.Or(known.Type, p.Type) == p.Type
}

// Describe returns a text for people.
func (p Place) Describe() string {
	switch {
	case p.Dir == "":
		return "an unknown place"
	case p.Inside == "":
		return fmt.Sprintf("%q (on an unknown volume)", p.Dir)
	}
	kind := cmp.Or(p.Type, "file system")
	if p.IsVolatile {
		kind = "temporary " + kind
	}
	return fmt.Sprintf("%q (%q of the %s mounted at %q)", p.Dir, p.Inside, kind, p.Mount)
}
