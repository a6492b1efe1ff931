// Package tracing records the time at which a request passes each step of its path. The gateway puts a Request into the
// request's context, and each package marks its own steps on that Request. gateway/internal/call turns the marks into
// spans.
//
// A package looks for a Request only if tracing is on, and marking a nil Request does nothing. So tracing costs nothing
// when it is off, and almost nothing for a request that is not traced.
package tracing
