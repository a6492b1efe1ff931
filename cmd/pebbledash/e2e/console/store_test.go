package console

import (
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// consoleFlags returns the flags of a member that serves the console, and the console's base URL.
func consoleFlags(t *testing.T) (flags []string, base string) {
	t.Helper()
	urls, err := server.FreeURLs(1)
	require.NoError(t, err)
	return []string{"--console", "--listen-operators-urls=" + urls[0], "--bcrypt-cost=4"}, urls[0]
}

// startConsole starts a member. It returns the member's client URL, and the console's base URL.
func startConsole(t *testing.T) (store, base string) {
	t.Helper()
	flags, base := consoleFlags(t)
	return server.Run(t, server.Config{Binary: server.PebbledashOnly(t).Path, Args: append(flags, "--max-txn-ops=1000")}).Endpoint(), base
}

// post calls a method of etcd's JSON API, and returns the answer.
func post(t *testing.T, store, method, body string) string {
	t.Helper()
	resp, err := http.Post(store+"/v3/"+method, "application/json", strings.NewReader(body))
	require.NoError(t, err)
	defer resp.Body.Close()
	answer, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	require.Equal(t, http.StatusOK, resp.StatusCode, "%s: %s", method, answer)
	return string(answer)
}

func encode(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }

// put writes a key directly to the store.
func put(t *testing.T, store, key, value string) {
	t.Helper()
	post(t, store, "kv/put", fmt.Sprintf(`{"key":%q,"value":%q}`, encode(key), encode(value)))
}

// putAll writes the same value to all keys, at one revision.
func putAll(t *testing.T, store string, keys []string, value string) {
	t.Helper()
	var puts []string
	for _, key := range keys {
		puts = append(puts, fmt.Sprintf(`{"request_put":{"key":%q,"value":%q}}`, encode(key), encode(value)))
	}
	post(t, store, "kv/txn", `{"success":[`+strings.Join(puts, ",")+`]}`)
}

// remove deletes each key at a revision of its own.
func remove(t *testing.T, store string, keys ...string) {
	t.Helper()
	for _, key := range keys {
		post(t, store, "kv/deleterange", fmt.Sprintf(`{"key":%q}`, encode(key)))
	}
}

// numbered returns n keys with a prefix.
func numbered(prefix string, n int) (keys []string) {
	for i := range n {
		keys = append(keys, fmt.Sprint(prefix, i))
	}
	return keys
}

// addUsers adds root, and a user who may read and write a prefix that ends with a slash. Both have the password "p".
func addUsers(t *testing.T, store, user, prefix string) {
	t.Helper()
	end := strings.TrimSuffix(prefix, "/") + "0"
	for _, call := range [][2]string{
		{"user/add", `{"name":"root","password":"p"}`},
		{"user/grant", `{"user":"root","role":"root"}`},
		{"user/add", `{"name":"USER","password":"p"}`},
		{"role/add", `{"name":"USER"}`},
		{"role/grant", `{"name":"USER","perm":{"permType":"READWRITE","key":"` + encode(prefix) + `","range_end":"` + encode(end) + `"}}`},
		{"user/grant", `{"user":"USER","role":"USER"}`},
	} {
		post(t, store, "auth/"+call[0], strings.ReplaceAll(call[1], `"USER"`, `"`+user+`"`))
	}
}
