package app

import (
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestReleasePages checks that program.releasePages drops the executable's resident pages from memory, and that the
// process keeps running afterwards.
func TestReleasePages(t *testing.T) {
	resident := func() int {
		status, err := os.ReadFile("/proc/self/status")
		require.NoError(t, err)
		kib, err := strconv.Atoi(string(regexp.MustCompile(`RssFile:\s*(\d+) kB`).FindSubmatch(status)[1]))
		require.NoError(t, err)
		return kib
	}
	p, err := ownProgram()
	require.NoError(t, err)
	before := resident()
	require.NoError(t, p.releasePages())
	require.Less(t, resident(), before/2)
}

func TestMappings(t *testing.T) {
	const smaps = `00400000-00402000 r--p 00000000 fe:00 12 /usr/bin/a b
Size:                  8 kB
Anonymous:             0 kB
Swap:                  0 kB
VmFlags: rd mr mw me 
00402000-00403000 r-xp 00002000 fe:00 12 /usr/bin/a b
Anonymous:             0 kB
Swap:                  0 kB
00403000-00404000 r--p 00003000 fe:00 12 /usr/bin/a b
Anonymous:             0 kB
00404000-00405000 rw-p 00002000 fe:00 12 /usr/bin/a b
Anonymous:             0 kB
00406000-00407000 r-xp 00002000 fe:00 12 /usr/bin/a b
Anonymous:             4 kB
Swap:                  4 kB
00407000-00408000 r-xp 00002000 fe:00 12 /usr/bin/a b
Anonymous:             0 kB
Swap:                  4 kB
c000000000-c000800000 r--p 00000000 00:00 0 
Anonymous:             4 kB
7f0000000000-7f0000001000 r-xp 00002000 fe:00 13 /usr/lib/b
`
	p := program{"/usr/bin/a b", map[uint64]bool{0: true, 0x2000: true}}
	found, err := p.mappings(strings.NewReader(smaps))
	require.NoError(t, err)
	require.Equal(t, []mapping{{0x400000, 0x402000}, {0x402000, 0x403000}}, found)
	_, err = p.mappings(strings.NewReader("what is this\n"))
	require.Error(t, err)
}
