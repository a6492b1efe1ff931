package migrationsvc

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
)

// endlessStream is a Mirror stream that keeps sending more changes for the same revision.
type endlessStream struct {
	grpc.BidiStreamingServer[migrationpb.MirrorRequest, migrationpb.MirrorResponse]
	messages int
}

func (s *endlessStream) RecvMsg(m any) error {
	s.messages++
	proto.Merge(m.(*migrationpb.MirrorRequest), &migrationpb.MirrorRequest{
		After: 1, More: true,
		Revisions: []*migrationpb.Revision{{Revision: 2, Changes: []*migrationpb.Change{{
			Sub: int64(s.messages), Key: []byte("k"), Value: make([]byte, 1<<20), CreateRevision: 2, Version: 1,
		}}}},
	})
	return nil
}

// A revision that is too large is refused before all of it is in memory.
func TestImportRefusesOversizedRevision(t *testing.T) {
	s := &endlessStream{}
	_, _, err := receiveImport(s, false)
	require.Equal(t, codes.ResourceExhausted, status.Code(err), "%v", err)
	require.Equal(t, maxImportBytes>>20, s.messages)
}
