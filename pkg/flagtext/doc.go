// Package flagtext parses durations and lists as people type them. The flags of the server and of the commands share it.
// Sizes are in pkg/bytesize, and the names of resources in storage/route.
//
// All functions may be called concurrently.
package flagtext
