// Package pbencode encodes the most frequent parts of etcd's responses, without reflection and mostly into
// the caller's buffer. gateway and gateway/watchcache assemble the messages.
package pbencode
