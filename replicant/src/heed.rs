//! Who acts on what the cluster decides.

use futures::future::BoxFuture;
use quorate_model::cluster::ban::BanSubject;
use quorate_model::state::notice::Notice;
use quorate_model::state::view::ClusterView;

pub trait ViewObserver: Send + Sync + 'static {
    /// Members have changed. Nobody else can look at the view meanwhile: it must be quick.
    fn members_changed(&self, view: &ClusterView);

    /// Whoever of them is connected has to go.
    fn banned(&self, subjects: Vec<BanSubject>);

    /// Returns when nothing is left of what the notices end.
    fn notices(&self, notices: Vec<Notice>) -> BoxFuture<'static, ()>;

    /// The cluster knows nothing any more of what this node has for its clients, or may have
    /// told it what it has not heard. Returns when the cluster knows again.
    fn announce(&self) -> BoxFuture<'static, ()>;
}
