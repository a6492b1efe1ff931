package app

import (
	"context"
	"net/http"
	"sync"

	"github.com/pebbledash/pebbledash/gateway/serving/pages"
)

// quorumLostPage answers "members recover". A check may call the other members, so only one runs at a time.
func quorumLostPage(check func(context.Context) error) http.Handler {
	var mu sync.Mutex
	return pages.GetOnly(func(w http.ResponseWriter, r *http.Request) {
		if !mu.TryLock() {
			http.Error(w, "another check is under way; try again", http.StatusConflict)
			return
		}
		defer mu.Unlock()
		if err := check(r.Context()); err != nil {
			http.Error(w, err.Error(), http.StatusConflict)
		}
	})
}
