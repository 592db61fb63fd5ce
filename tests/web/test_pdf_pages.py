"""PDF files on the page: in the browser's own viewer, or as pictures of their pages."""

import io
import shutil

import pytest
from PIL import Image
from playwright.sync_api import expect

from cloudverge_web.converters import PAGES_MAX
from cloudverge_web.thumbnailer import small
from tests.fixtures.needs import needs
from tests.web.browsing import picture
from tests.web.test_link_pages import link_at
from tests.web.tour import Tour

IPAD = "Mozilla/5.0 (Macintosh; Intel Mac OS X 10_15_7) AppleWebKit/605.1.15 Version/18.0 Safari/605.1.15"


def pages(count, size=(210, 297)):
    first, *rest = (Image.new("RGB", size, "teal") for _ in range(count))
    first.save(written := io.BytesIO(), "PDF", save_all=True, append_images=rest)
    return written.getvalue()


def form(value):
    """As LibreOffice writes it: the stored look of the field is empty, and the viewer has to draw the value."""
    objects = [
        "<</Type/Catalog/Pages 2 0 R/AcroForm<</Fields[4 0 R]/NeedAppearances true/DR<</Font<</F 5 0 R>>>>>>>>",
        "<</Type/Pages/Kids[3 0 R]/Count 1>>",
        "<</Type/Page/Parent 2 0 R/MediaBox[0 0 300 100]/Annots[4 0 R]>>",
        f"<</Type/Annot/Subtype/Widget/FT/Tx/F 4/T(name)/V({value})/DA(/F 20 Tf 0 g)/Rect[20 30 270 60]"
        "/AP<</N 6 0 R>>>>",
        "<</Type/Font/Subtype/Type1/BaseFont/Helvetica>>",
        "<</Type/XObject/Subtype/Form/BBox[0 0 250 30]/Length 11>>\nstream\n/Tx BMC EMC\nendstream",
    ]
    body = "".join(f"{number} 0 obj\n{each}\nendobj\n" for number, each in enumerate(objects, 1))
    return f"%PDF-1.4\n{body}trailer<</Root 1 0 R>>\n%%EOF\n".encode()


def opened(data):
    return Image.open(io.BytesIO(data))


def test_a_form_shows_its_values():
    darkest = [opened(small(form(value), 320)).convert("L").getextrema()[0] for value in ("Lindqvist", "")]
    assert darkest[0] < 100 < darkest[1]


def test_a_pdf_file_may_have_other_bytes_before_its_beginning():
    assert opened(small(b"\xef\xbb\xbf\r\n" + pages(1), 320)).height == 320


def test_a_picture_may_name_the_pdf_file_that_it_was_made_of():
    Image.new("RGB", (640, 480)).save(written := io.BytesIO(), "JPEG", comment="from %PDF-1.4")
    assert opened(small(written.getvalue(), 320)).width == 320


def test_a_page_after_the_last_is_not_found_unless_the_caller_asks_for_a_mark(ann):
    for name, data in (("lease.pdf", pages(1)), ("photo.pdf", picture())):
        ann.upload(f"out/{name}", data)
        for start in (f"/thumb/{ann.space}/out", f"{ann.link('out')}/thumb"):
            asked = ("page=0", "page=1", "page=1&png=64", "page=1&end=1")
            assert [ann.get(f"{start}/{name}?{each}").status_code for each in asked] == [200, 404, 404, 200]


def test_lists_have_the_icon_of_a_pdf_file_and_the_grid_its_first_page(ann):
    ann.upload("lease.pdf", pages(1))
    for address in (ann.home, "/search?name=lease"):
        assert "/lease.pdf?v=" not in ann.get(address).text
    assert "/lease.pdf?v=" in ann.get(f"{ann.home}?view=grid").text


def touring(browser, web_url, ann, *, has_viewer=False, **options):
    tour = Tour(browser, web_url, "phone", "light", **options)
    tour.context.add_init_script(
        f"Object.defineProperty(navigator, 'pdfViewerEnabled', {{value: {str(has_viewer).lower()}}})"
    )
    tour.enter(ann)
    return tour


def read_to_the_end(page, address, count):
    page.goto(address)
    for number in range(1, count + 1):
        shown = page.get_by_alt_text(f"Page {number}", exact=True)
        expect(shown).to_be_attached()
        shown.evaluate("image => image.scrollIntoView()")
        expect(shown).not_to_have_js_property("naturalWidth", 0)
    page.locator("#document").evaluate("pages => pages.scrollTo(0, pages.scrollHeight)")
    expect(page.locator("#document img")).to_have_count(count)


@pytest.mark.slow
def test_without_a_viewer_users_and_visitors_see_all_pages_of_each_version(browser, web_url, ann):
    ann.upload("out/lease.pdf", pages(2))
    ann.upload("out/lease.pdf", pages(3))
    tour, own = touring(browser, web_url, ann), f"{ann.home}/out/lease.pdf"
    asked = []
    tour.page.on("request", lambda request: asked.append(request.resource_type))
    addresses = {
        f"{own}?version={ann.versions('out/lease.pdf')[-1]}": 2,
        link_at(web_url, ann, "out/lease.pdf"): 3,
        f"{ann.link('out')}/files/lease.pdf": 3,
        own: 3,
    }
    for address, count in addresses.items():
        read_to_the_end(tour.page, address, count)
        expect(
            tour.page.locator("iframe, #no-preview, #document-cut, #document-failed").locator("visible=true")
        ).to_have_count(0)
    assert asked.count("document") == len(addresses), "the hidden frame downloads nothing"
    tour.check("pdf")
    assert not tour.faults
    tour.context.close()


@pytest.mark.slow
def test_a_preview_that_ends_early_says_so(browser, web_url, ann):
    ann.upload("book.pdf", pages(PAGES_MAX + 1, (400, 20)))
    ann.upload("broken.pdf", b"%PDF-1.7\n")
    tour = touring(browser, web_url, ann)
    read_to_the_end(tour.page, f"{ann.home}/book.pdf", PAGES_MAX)
    tour.says(f"A preview ends after {PAGES_MAX} pages")
    tour.page.route("**/*page=1", lambda route: route.abort())
    tour.page.reload()
    tour.says("The next page could not be shown")
    tour.page.goto(f"{ann.home}/broken.pdf")
    tour.says("There is no preview")
    tour.context.close()


@pytest.mark.slow
def test_an_ipad_gets_pictures_although_it_has_a_viewer(browser, web_url, ann):
    ann.upload("lease.pdf", pages(2))
    tour = touring(browser, web_url, ann, has_viewer=True, user_agent=IPAD, has_touch=True)
    read_to_the_end(tour.page, f"{ann.home}/lease.pdf", 2)
    tour.context.close()


@pytest.mark.slow
@needs("chromium")
def test_a_browser_with_a_viewer_uses_it_and_asks_for_no_pictures(browser, web_url, ann):
    ann.upload("lease.pdf", pages(2))
    whole = browser.browser_type.launch(
        executable_path=shutil.which("chromium"), args=["--disable-background-networking"]
    )
    tour, asked = Tour(whole, web_url, "desktop", "light"), []
    tour.enter(ann)
    tour.page.on("request", lambda request: asked.append(request.url))
    with tour.page.expect_response(lambda answer: "/raw/" in answer.url):
        tour.follow("lease.pdf")
    expect(tour.page.locator("iframe")).to_be_visible()
    expect(tour.page.locator("#document, #document-waiting").locator("visible=true")).to_have_count(0)
    assert not [each for each in asked if "/thumb/" in each]
    whole.close()
