package connect

import (
	"net/url"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParseEnvFile(t *testing.T) {
	content := "# ETCD_A=comment\n;ETCD_A=comment\nETCD_NAME=old\r\n  ETCD_NAME = new\nETCDCTL_KEY=k\n" +
		"OTHER='x\nETCD_B=quoted'\nETCD_LIST=a,\\\nb\nETCD_TEXT=\"a b\"\n"
	require.Equal(t, []string{"ETCD_NAME=new", "ETCD_LIST=a,b", `ETCD_TEXT="a b"`}, parseEnvFile(content))
}

func FuzzParseEnvFile(f *testing.F) {
	f.Add("ETCD_NAME='a\\\n")
	f.Fuzz(func(t *testing.T, content string) {
		for _, e := range parseEnvFile(content) {
			require.Regexp(t, `^(ETCD|PEBBLEDASH_MIRROR)_\w*=`, e)
		}
	})
}

func TestLeadsTo(t *testing.T) {
	for pair, want := range map[[2]string]bool{
		{"https://localhost:2379", "https://127.0.0.1:2379"}:          true,
		{"https://127.0.0.5:2379", "https://0.0.0.0:2379"}:            true,
		{"https://[::1]:2379", "https://[::]:2379"}:                   true,
		{"https://m1.example:2379", "https://m1.example:2379"}:        true,
		{"https://127.0.0.5:2379", "https://127.0.0.1:2379"}:          false,
		{"https://127.0.0.1:2380", "https://0.0.0.0:2379"}:            false,
		{"https://203.0.113.9:2379", "https://0.0.0.0:2379"}:          false,
		{"https://m2.example:2379", "https://0.0.0.0:2379"}:           false,
		{"https://127.0.0.1:2379@m2.example", "https://0.0.0.0:2379"}: false,
	} {
		named, err := url.Parse(pair[0])
		require.NoError(t, err)
		listener, err := url.Parse(pair[1])
		require.NoError(t, err)
		require.Equal(t, want, leadsTo(*named, *listener), pair)
	}
}
