// Package backupclient copies a backup from a member into a repository. It implements "pebbledash
// backup create"; the server's side is gateway/backup.go.
//
// Run may be called concurrently, each call with its own Creation. It calls progress on the
// caller's goroutine.
package backupclient
