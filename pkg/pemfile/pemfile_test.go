package pemfile

import (
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	certificate = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
	parameters  = "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n"
	key         = "-----BEGIN EC PRIVATE KEY-----\nAAAA\n-----END EC PRIVATE KEY-----\n"
)

func TestCheck(t *testing.T) {
	for content, want := range map[string]error{
		"":                                   nil,
		"no PEM":                             nil,
		certificate + key:                    nil,
		"a note\n" + certificate:             nil,
		"\ufeff" + certificate + certificate: ErrByteOrderMark,
		"\xff\xfe-\x00-\x00":                 ErrUTF16,
		certificate + "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n":                           ErrEncrypted,
		"-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\nAAAA\n-----END RSA PRIVATE KEY-----\n": ErrEncrypted,
	} {
		require.Equal(t, want, Check([]byte(content)), content)
	}
}

func TestStripParameters(t *testing.T) {
	require.Equal(t, key, string(StripParameters([]byte(parameters+key))))
	require.Equal(t, key, string(StripParameters([]byte(key))))
	require.Equal(t, "secret", string(StripParameters([]byte("secret"))))
	require.Empty(t, StripParameters(nil))
}
