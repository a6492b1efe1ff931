package identity

import "strings"

// Home says where a member has last served. With it the cluster tells a lost disk from a mistake in a rollout.
type Home struct {
	// Dir, Mount, Inside and IsVolatile are the [Place] of --data-dir.
	Dir        string `json:"dir,omitempty"`
	Mount      string `json:"mount,omitempty"`
	Inside     string `json:"inside,omitempty"`
	IsVolatile bool   `json:"volatile,omitempty"`
	// Log is the place of --wal-dir. It is zero if the log is in Dir, or if an older release has recorded the home.
	Log Place `json:"log,omitzero"`
	// Token is Claim.Token.
	Token string `json:"token,omitempty"`
}

// Data returns the place of --data-dir.
func (h Home) Data() Place {
	return Place{Dir: h.Dir, Mount: h.Mount, Inside: h.Inside, IsVolatile: h.IsVolatile}
}

// LacksVolume reports whether a volume of an earlier home is missing.
func (h Home) LacksVolume(before Home) bool {
	return (before.Dir != "" && h.Data().LacksVolume(before.Data())) || (before.Log.Dir != "" && h.Log.LacksVolume(before.Log))
}

// A Place describes a directory and its volume. A field is empty if it is unknown.
type Place struct {
	// Dir is the absolute path that the flag names.
	Dir string `json:"dir,omitempty"`
	// Mount is the mount point of the file system that holds Dir.
	Mount string `json:"mount,omitempty"`
	// Inside is the path of Dir from the root of that file system. A container's bind mount does not change it.
	Inside string `json:"inside,omitempty"`
	// IsVolatile is set if that file system ends with its container, or with a reboot.
	IsVolatile bool `json:"volatile,omitempty"`
}

// emptyDirFolder is in the path of each of Kubernetes' volumes that end with their pod.
const emptyDirFolder = "/kubernetes.io~empty-dir/"

// LacksVolume reports whether the volume of an earlier place is missing. A new volume of the same kind is not: it has
// the same mount point, and is either a whole file system again, or one more folder from a provisioner.
func (p Place) LacksVolume(before Place) bool {
	switch {
	case p.IsVolatile && !before.IsVolatile:
		return true
	case p.Mount != "" && p.Mount != before.Mount && strings.HasPrefix(before.Mount, strings.TrimSuffix(p.Mount, "/")+"/"):
		return true
	case p.Inside == "" || before.Inside == "" || p.Inside == before.Inside:
		return false
	case strings.Contains(p.Inside, emptyDirFolder) && !strings.Contains(before.Inside, emptyDirFolder):
		return true
	case p.Dir != before.Dir:
		return false
	}
	// A missing volume uncovers the folder of its mount point. So the path gains the mount point in front, or is no
	// longer different from the flag's.
	hasGrown := strings.HasSuffix(p.Inside, strings.TrimSuffix(before.Inside, "/"))
	return hasGrown || (strings.HasSuffix(p.Inside, p.Dir) && !strings.HasSuffix(before.Inside, p.Dir))
}
