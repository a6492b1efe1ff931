// Package backupsvc implements the Backup service: it sends checkpoints and change sets to gateway/backupclient.
// Package gateway creates and registers the server.
//
// All methods may be called concurrently.
package backupsvc
