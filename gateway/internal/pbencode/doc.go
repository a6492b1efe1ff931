// Package pbencode has fast, hand-written protobuf encoders for the most frequent parts of etcd's responses. Callers
// assemble these parts into messages.
package pbencode
