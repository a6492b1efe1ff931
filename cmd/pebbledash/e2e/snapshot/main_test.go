package snapshot

import (
	"os"
	"testing"
)

func TestMain(m *testing.M) {
	// The tests make plain repositories, also with older releases, which would refuse the flag.
	if err := os.Setenv("PEBBLEDASH_ALLOW_UNENCRYPTED", "true"); err != nil {
		panic(err)
	}
	m.Run()
}
