// Package electionpb is the Go code of etcd's Election service (v3electionpb.Election), which etcd keeps in its
// server module. gateway/protogen generates all other files from election.proto.
package electionpb
