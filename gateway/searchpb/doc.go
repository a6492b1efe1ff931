// Package searchpb has the messages and the service of "pebbledash find". gateway/internal/protogen generates
// the .pb.go files from search.proto.
package searchpb

//go:generate go run -C ../internal/protogen .
