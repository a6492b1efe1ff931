// Package electionpb is the Go code of etcd's Election service (v3electionpb.Election), which etcd keeps in its server
// module. The code is generated from election.proto by gateway/internal/protogen.
package electionpb
