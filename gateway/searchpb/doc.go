// Package searchpb has the messages and the service of "pebbledash find". gateway/protogen generates
// the .pb.go files from search.proto.
package searchpb

//go:generate go run -C ../protogen .
