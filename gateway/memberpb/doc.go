// Package memberpb has the messages and the service of "pebbledash members repair". gateway/internal/protogen generates
// the .pb.go files from member.proto.
package memberpb

//go:generate go run -C ../internal/protogen .
