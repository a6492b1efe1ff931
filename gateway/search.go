package gateway

import (
	"context"

	"github.com/pebbledash/pebbledash/gateway/internal/service/searchsvc"
	"github.com/pebbledash/pebbledash/gateway/searchpb"
)

// Find searches the keys that an authenticated caller may read. Its errors are gRPC statuses.
func (s *Server) Find(ctx context.Context, by Caller, r *searchpb.FindRequest) (*searchpb.FindResponse, error) {
	return s.search.FindAs(ctx, by, r)
}

// Search calls Config.Search. If this member's data might be corrupt, Search returns an error instead.
func (s *Server) Search(ctx context.Context, r *searchpb.FindRequest, visible func(key []byte) (bool, error)) (*searchpb.FindResponse, error) {
	return s.search.Run(ctx, r, visible)
}

// SearchFunc searches the keys that the given filter accepts.
type SearchFunc = searchsvc.SearchFunc
