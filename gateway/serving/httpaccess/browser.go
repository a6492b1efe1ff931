package httpaccess

import (
	"net/http"
	"strings"
)

// isFromBrowser reports whether a request without TLS may come from a web page.
func isFromBrowser(r *http.Request) bool {
	has := func(name string) bool { return len(r.Header[name]) > 0 }
	agent := r.UserAgent()
	switch {
	case has("Referer"), has("Sec-Fetch-Site"):
		return true
	case has("Accept-Language") && !has("Sec-Fetch-Mode"):
		// Some browsers let a page change its User-Agent, but none lets it remove Accept-Language, or add Sec-Fetch-Mode.
		// Node's fetch sends both.
		return true
	case r.Header.Get("Origin") != "":
		// Libraries for WebSockets send the server's own origin, as Python's does. Unlike a browser, they have no User-Agent.
		return agent != "" || !has("Upgrade")
	}
	// PowerShell and uptime monitors only borrow the browsers' prefix.
	return strings.HasPrefix(agent, "Mozilla/") && !strings.Contains(agent, "PowerShell/") && !strings.Contains(agent, "(compatible;")
}

// isCrossSite reports whether a page of another origin has caused a request. Following a link does not count.
func isCrossSite(r *http.Request) bool {
	if r.Header.Get("Origin") != "" {
		return HasForeignOrigin(r)
	}
	site := r.Header.Get("Sec-Fetch-Site")
	isLink := r.Method == http.MethodGet && r.Header.Get("Sec-Fetch-Mode") == "navigate"
	return site != "" && site != "same-origin" && site != "none" && !isLink
}
