package users

import (
	"crypto/sha256"
	"crypto/subtle"
	"strings"
	"sync"
)

const (
	// maxLogins limits the number of cached tokens. When the cache is full, it is emptied. Each user is then logged in
	// again on their next request.
	maxLogins = 256
	// maxWrongPasswords limits the failed attempts per user. At the limit, the user's login is evicted from the cache.
	// Otherwise an attacker could keep guessing passwords against the cached hash, which is much faster to check than
	// bcrypt.
	maxWrongPasswords = 10
)

// logins caches the last successful login of each user.
type logins struct {
	mu     sync.Mutex
	byUser map[string]*login
}

type login struct {
	hash           []byte
	token          string
	wrongPasswords int
}

func hashLogin(name, password string) []byte {
	sum := sha256.Sum256([]byte(name + "\x00" + password))
	return sum[:]
}

func (l *logins) get(name, password string) (token string, ok bool) {
	hash := hashLogin(name, password)
	l.mu.Lock()
	defer l.mu.Unlock()
	cached := l.byUser[name]
	if cached == nil {
		return "", false
	}
	if subtle.ConstantTimeCompare(cached.hash, hash) == 1 {
		return cached.token, true
	}
	if cached.wrongPasswords++; cached.wrongPasswords >= maxWrongPasswords {
		delete(l.byUser, name)
	}
	return "", false
}

func (l *logins) put(name, password, token string) {
	entry := &login{hash: hashLogin(name, password), token: token}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byUser == nil || len(l.byUser) >= maxLogins {
		l.byUser = map[string]*login{}
	}
	// Copy the name, because it may share memory with the password. The cache must not keep the password in memory.
	l.byUser[strings.Clone(name)] = entry
}
