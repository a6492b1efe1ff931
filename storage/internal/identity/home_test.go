package identity

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLacksVolume(t *testing.T) {
	const dir = "/var/lib/etcd"
	at := func(mount, inside string) Place {
		return Place{Dir: dir, Mount: mount, Inside: inside}
	}
	inMemory := func(p Place) Place {
		p.IsVolatile = true
		return p
	}
	for name, row := range map[string]struct {
		before, now Place
		want        bool
	}{
		"a new disk":                        {at(dir, "/"), at(dir, "/"), false},
		"a first disk of its own":           {at("/", dir), at(dir, "/"), false},
		"a provisioner's next folder":       {at(dir, "/volumes/pvc-1"), at(dir, "/volumes/pvc-2"), false},
		"a disk for a provisioner's folder": {at(dir, "/volumes/pvc-1"), at(dir, "/"), false},
		"memory, as before":                 {inMemory(at(dir, "/")), inMemory(at(dir, "/")), false},
		"recorded by an older release":      {at(dir, ""), at(dir, "/host"), false},
		"no /proc":                          {at(dir, "/"), at(dir, ""), false},
		"another path":                      {Place{Dir: "/old", Mount: "/", Inside: "/old"}, at("/", dir), false},
		"a pod's next emptyDir":             {at(dir, "/1"+emptyDirFolder+"data"), at(dir, "/2"+emptyDirFolder+"data"), false},

		"a host's disk":                    {at(dir, ""), at("/", dir), true},
		"a host's bind mount":              {at("/", "/srv/store"), at("/", dir), true},
		"a container's disk":               {at(dir, "/"), at(dir, "/mnt/disk"), true},
		"a folder of a container's disk":   {at(dir, "/store"), at(dir, "/mnt/disk/store"), true},
		"a disk at another path":           {Place{Dir: "/old", Mount: "/old", Inside: "/"}, at("/", dir), true},
		"a claim, for an emptyDir":         {at(dir, "/volumes/pvc-1"), at(dir, "/2"+emptyDirFolder+"data"), true},
		"a subvolume":                      {at(dir, "/@store"), at(dir, "/@"+dir), true},
		"the container's own file system":  {at(dir, "/volumes/pvc-1"), inMemory(at("/", dir)), true},
		"another path, which is in memory": {Place{Dir: "/old"}, inMemory(at(dir, "/")), true},
	} {
		require.Equal(t, row.want, row.now.LacksVolume(row.before), name)
	}
}
