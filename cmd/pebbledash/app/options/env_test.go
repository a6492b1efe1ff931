package options

import (
	"strings"
	"testing"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"
)

func TestMisspeltVariables(t *testing.T) {
	for environ, want := range map[string]string{
		"ETCD_DATADIR=/data":                          "did you mean ETCD_DATA_DIR?",
		"etcd_data_dir=/data":                         "did you mean ETCD_DATA_DIR?",
		"ETCD_PEER_CERT_ALLOWED_CNS=member":           "did you mean ETCD_PEER_CERT_ALLOWED_CN?",
		"ETCD_CLIENT_CERT_AUHT=true":                  "did you mean ETCD_CLIENT_CERT_AUTH?",
		"ETCD_DATADIR=/data ETCD_DATA_DIR=/data":      "",
		"ETCD_SSL_DIR=/ssl ETCD_CONF_FILE=/etcd.yaml": "",
		"ETCD_CLIENT_PORT=2379 ETCD_VERSION=3":        "",
	} {
		fs := pflag.NewFlagSet("", pflag.ContinueOnError)
		for _, name := range vitalFlags {
			fs.String(name, "", "")
		}
		warnings, err := ApplyEnv(fs, strings.Fields(environ))
		require.NotEmpty(t, warnings, environ)
		if want == "" {
			require.NoError(t, err, environ)
		} else {
			require.ErrorContains(t, err, want, environ)
		}
	}
}
