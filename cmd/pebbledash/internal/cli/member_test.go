package cli

import (
	"strings"
	"testing"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// startSingle starts a cluster of one member with these additional flags, and returns its address for clients.
func startSingle(t *testing.T, flags ...string) string {
	t.Helper()
	member := server.Run(t, server.Config{Binary: server.PebbledashOnly(t).Path, Args: flags})
	return strings.TrimPrefix(member.Endpoint(), "http://")
}
