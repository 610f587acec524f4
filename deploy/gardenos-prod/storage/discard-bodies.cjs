// Loaded into Supabase's Storage: reads and discards the rest of an upload that it has refused.
//
// Storage responds, stops reading, and keeps the connection. The gateway's next request on that connection, which may be
// another user's, would hang for a minute.
'use strict'
require('node:diagnostics_channel').subscribe('http.server.response.finish', ({ request }) => {
  if (!request.complete) request.unpipe().removeAllListeners('readable').resume()
})
